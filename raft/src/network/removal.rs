//! Tells a member that it was removed from its group.
//!
//! A refusal travels as one string, and the messages between members cannot get another field. The string therefore
//! ends with a code. Receivers decide by that code, because the advice for a removed member deletes its data.

use crate::command::NodeId;

/// Returns the refusal for a removed member. Release 1.0 knows no code, and recognises the first four words.
pub(crate) fn removed_member_message(id: NodeId) -> String {
    format!("{} {}", message_without_code(id), code(id))
}

/// Returns whether `refusal` says that the member `id` was removed.
pub(crate) fn is_removal_of(refusal: &str, id: NodeId) -> bool {
    refusal.ends_with(&code(id)) || refusal == message_without_code(id)
}

fn code(id: NodeId) -> String {
    format!("[MemberRemoved:{id}]")
}

/// Returns what the releases up to 1.0 send.
fn message_without_code(id: NodeId) -> String {
    format!(
        "member {id} was removed from this cluster, and ids are never reused: join it again with an empty data directory"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_is_recognised_by_its_code_or_as_the_message_of_release_1_0() {
        let released = "member 1 was removed from this cluster, and ids are never reused: join it again with an empty \
                        data directory";
        for refusal in [&removed_member_message(1), "other words [MemberRemoved:1]", released] {
            assert!(is_removal_of(refusal, 1) && !is_removal_of(refusal, 11), "{refusal}");
        }
        assert!(!is_removal_of("member 1 was removed from a list", 1));
        assert!(
            removed_member_message(1).starts_with("member 1 was removed"),
            "release 1.0 relies on this"
        );
    }
}
