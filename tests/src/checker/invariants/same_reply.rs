//! **Claim.** Every attempt of one request gets the same reply, at any node.

use super::InvariantViolation;
use crate::checker::history::RepeatedWrite;

pub fn check(writes: &[RepeatedWrite]) -> Vec<InvariantViolation> {
    let differing = writes.iter().filter(|write| write.first != write.again);
    differing.cloned().map(InvariantViolation::OtherReply).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_reply_to_a_repetition_is_found() {
        let write =
            |again: &str| RepeatedWrite { value: 1, first: "a".into(), again: again.into() };
        assert_eq!(check(&[write("a"), write("b")]), [InvariantViolation::OtherReply(write("b"))]);
    }
}
