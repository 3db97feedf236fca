//! What a client is told beside the answer, a `Warning:` header each. Upstream's bounds hold: beyond 4,096 characters each text is cut at 256, and
//! then no more are told (`Spec:` apiserver, `WithWarningRecorder`).

/// Characters of all texts together before they are cut.
const ALL_MAX: usize = 4096;
/// Characters that are left of each.
const EACH_MAX: usize = 256;
/// Many clients read a hundred headers and refuse an answer that has more.
const COUNT_MAX: usize = 64;

/// Texts in the order in which they came, each once.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    told: Vec<String>,
    characters: usize,
    cut: bool,
}

impl Warnings {
    /// Adds a text.
    pub(crate) fn add(&mut self, text: &str) {
        let full = self.told.len() >= COUNT_MAX || (self.cut && self.characters >= ALL_MAX);
        // a header cannot hold control characters, and upstream leaves out what has them
        if text.is_empty() || full || text.contains(char::is_control) || self.told.iter().any(|told| told == text) {
            return;
        }
        let length = text.chars().count();
        if !self.cut && self.characters + length > ALL_MAX {
            self.cut = true;
            self.told.iter_mut().for_each(shorten);
            self.characters = self.told.iter().map(|told| told.chars().count()).sum();
        }
        let mut text = text.to_owned();
        if self.cut {
            shorten(&mut text);
        }
        if !self.told.contains(&text) {
            self.characters += text.chars().count();
            self.told.push(text);
        }
    }

    /// All of them.
    pub(crate) fn told(&self) -> Vec<String> {
        self.told.clone()
    }
}

fn shorten(text: &mut String) {
    if let Some((end, _)) = text.char_indices().nth(EACH_MAX) {
        text.truncate(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(texts: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut warnings = Warnings::default();
        texts.into_iter().for_each(|text| warnings.add(&text));
        warnings.told()
    }

    #[test]
    fn few_are_told_whole_and_once() {
        let long = "ä".repeat(4000);
        assert_eq!(told([long.clone(), "a".to_owned(), long.clone(), String::new(), "b\n".to_owned()]), [long, "a".to_owned()]);
    }

    #[test]
    fn many_are_cut_and_then_left_out() {
        let all = told((0..1000).map(|number| format!("{number:03}{}", "ä".repeat(500))));
        assert_eq!(all.len(), 16);
        assert!(all.iter().enumerate().all(|(number, text)| text.chars().count() == 256 && text.starts_with(&format!("{number:03}"))));
        assert_eq!(told((0..1000).map(|number| format!("{number}"))).len(), 64);
    }
}
