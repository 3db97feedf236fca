//! Finds the other programs' chains that filter incoming or forwarded packets, and places our rule in them.

use super::table::MARK;
use crate::firewall::has_legacy_iptables;
use crate::nft::{self, NftError};

/// The comment by which our rule is recognised.
const COMMENT: &str = "trierarch-node";

#[derive(Default)]
pub(super) struct Chain {
    /// `FORWARD` for iptables, or such as `inet filter forward` for nft.
    name: String,
    /// The iptables program that manages the chain. Rules added with nft could make it reject the table.
    iptables: Option<&'static str>,
    drops_by_default: bool,
    /// Whether only the table's owner can change it.
    is_locked: bool,
    /// As the program lists them.
    rules: Vec<String>,
}

/// Reads the chains, given the output of `nft list tables`. Our own tables, which can be huge, are not read.
pub(super) fn list(tables: &str) -> Result<Vec<Chain>, NftError> {
    let mut chains = Vec::new();
    for table in tables.lines().filter_map(|line| line.strip_prefix("table ")) {
        if !(table.starts_with("ip ") || table.starts_with("inet ")) || table.contains(" trierarch") {
            continue;
        }
        let mut found = parse_nft(
            table,
            &nft::list(&["--terse", "--stateless", "--handle", "list", "table", table])?,
        );
        for chain in &mut found {
            if let Some(name @ ("INPUT" | "FORWARD")) = chain.name.strip_prefix("ip filter ")
                && let Ok(managed) = read_iptables("iptables-nft", name)
            {
                *chain = managed;
            }
        }
        chains.append(&mut found);
    }
    let legacy = ["iptables-legacy", "iptables"]
        .into_iter()
        .find(|program| nft::find(program).is_some());
    if let Some(program) = legacy.filter(|_| has_legacy_iptables()) {
        chains.extend([read_iptables(program, "INPUT")?, read_iptables(program, "FORWARD")?]);
    }
    Ok(chains)
}

fn read_iptables(program: &'static str, name: &str) -> Result<Chain, NftError> {
    let (text, prefix) = (
        nft::run(program, &["--wait", "5", "-S", name], "")?,
        format!("-A {name} "),
    );
    Ok(Chain {
        name: name.to_owned(),
        iptables: Some(program),
        drops_by_default: text.contains(&format!("-P {name} DROP")),
        is_locked: false,
        // A rule may be empty, and still counts for the numbering.
        rules: (text.lines().filter(|line| line.starts_with("-A ")))
            .map(|line| line.replacen(&prefix, "", 1))
            .collect(),
    })
}

fn parse_nft(table: &str, text: &str) -> Vec<Chain> {
    let is_locked = text
        .lines()
        .any(|line| line.starts_with("\tflags ") && line.contains("owner"));
    let parse = |block: &str| {
        let mut lines = block.lines().take_while(|line| *line != "\t}").map(str::trim);
        let name = lines.next()?.split(' ').next()?;
        let head = lines.find_map(|line| line.strip_prefix("type filter hook "))?;
        (head.starts_with("input ") || head.starts_with("forward ")).then(|| Chain {
            name: format!("{table} {name}"),
            iptables: None,
            drops_by_default: head.contains("policy drop"),
            is_locked,
            rules: lines
                .filter(|line| line.contains("# handle "))
                .map(str::to_owned)
                .collect(),
        })
    };
    text.split("\n\tchain ").skip(1).filter_map(parse).collect()
}

/// Returns whether a rule begins the treatment of the packets that no other rule has matched.
fn is_default(rule: &str) -> bool {
    let rule = rule.trim_start_matches("counter ");
    let starts = ["-j DROP", "-j REJECT", "-j ufw-after-", "drop ", "reject "];
    starts.iter().any(|start| rule.starts_with(start))
}

fn is_ours(rule: &str) -> bool {
    rule.split([' ', '"']).any(|word| word == COMMENT)
}

impl Chain {
    fn is_of_firewalld(&self) -> bool {
        self.name.starts_with("inet firewalld filter_")
    }

    pub(super) fn is_locked_by_firewalld(&self) -> bool {
        self.is_locked && self.is_of_firewalld()
    }

    fn others(&self) -> impl Iterator<Item = &String> {
        self.rules.iter().filter(|rule| !is_ours(rule))
    }

    /// Returns how many rules go before ours, or `None` if the chain needs none. It goes as late as possible, so that
    /// what the administrator has denied explicitly stays denied.
    pub(super) fn place(&self) -> Option<usize> {
        if self.is_of_firewalld() {
            // Each zone ends with a refusal of its own.
            return Some(0);
        }
        // The other tables of firewalld block everything on purpose, during a reload or in panic mode.
        let end = (self.drops_by_default && !self.name.starts_with("inet firewalld")).then(|| self.others().count());
        self.others().position(|rule| is_default(rule)).or(end)
    }

    /// Moves our rule to `place`, or removes it, in one transaction.
    pub(super) fn put_rule(&self, place: Option<usize>) -> Result<(), NftError> {
        let (name, present) = (
            &self.name,
            (0..self.rules.len()).filter(|index| is_ours(&self.rules[*index])),
        );
        if present.clone().eq(place) {
            return Ok(());
        }
        let present = present.map(|index| &self.rules[index]);
        if let Some(program) = self.iptables {
            let rule = format!("-m mark --mark {MARK}/{MARK} -m comment --comment {COMMENT} -j ACCEPT");
            let mut text = String::from_iter(present.map(|rule| format!("-D {name} {rule}\n")));
            text.extend(place.map(|place| format!("-I {name} {} {rule}\n", place + 1)));
            let (program, text) = (format!("{program}-restore"), format!("*filter\n{text}COMMIT\n"));
            return nft::run(&program, &["--noflush", "--wait", "5"], &text).map(drop);
        }
        let handle = |rule: &str| rule.rsplit(' ').next().unwrap_or_default().to_owned();
        let rule = format!("meta mark & {MARK} != 0 accept comment \"{COMMENT}\"");
        // Our table does not see IPv6 packets, so it cannot vouch for their marks.
        let family = if name.starts_with("inet ") {
            "meta nfproto ipv4"
        } else {
            ""
        };
        let mut text = String::from_iter(present.map(|rule| format!("delete rule {name} handle {}\n", handle(rule))));
        text.extend(place.map(|place| match self.others().nth(place) {
            Some(next) => format!("insert rule {name} position {} {family} {rule}\n", handle(next)),
            None => format!("add rule {name} {family} {rule}\n"),
        }));
        nft::load(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_rule_goes_after_explicit_denials_and_before_the_default() {
        for (drops_by_default, rules, place) in [
            (false, "-s 10.244.0.0/16 -j DROP", None),
            (
                true,
                "--comment trierarch-node -j ACCEPT;-j DOCKER-USER;-j DOCKER-FORWARD",
                Some(2),
            ),
            (
                true,
                "-j ufw-before-input;-j ufw-after-input;-j ufw-reject-input",
                Some(1),
            ),
            (false, "tcp dport 22 drop # handle 2;counter reject # handle 3", Some(1)),
        ] {
            let rules = rules.split(';').map(str::to_owned).collect();
            assert_eq!(
                Chain {
                    drops_by_default,
                    rules,
                    ..Chain::default()
                }
                .place(),
                place
            );
        }
    }
}
