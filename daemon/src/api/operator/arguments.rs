//! Withholds the arguments of programs from all roles but admin. They may be secrets: kubelet puts the value of a
//! Secret in place of `$(NAME)`.

use muster_messages::operator as wire;

use super::OperatorContext;
use super::context::CallContext;

/// Words after which a message of the kernel has arguments: its own, or those of a program in an audit record.
const BEFORE_ARGUMENTS: [&str; 3] = ["ommand line", " argc=", " proctitle="];

impl OperatorContext {
    pub(super) fn may_see_arguments(&self, caller: &CallContext) -> bool {
        self.group.state().authorize_secret(&caller.key, wire::Scope::Node, "arguments").is_ok()
    }
}

/// A reply of a node about its machine.
pub(super) trait WithArguments {
    fn withhold_arguments(&mut self) {}
}

impl WithArguments for wire::LogsReply {}

impl WithArguments for wire::ProbeReply {}

impl WithArguments for wire::DescribeMachineReply {
    fn withhold_arguments(&mut self) {
        for wire::Process { command, .. } in &mut self.processes {
            command.truncate(command.find(char::is_whitespace).unwrap_or(command.len()));
        }
    }
}

impl WithArguments for wire::KernelLogReply {
    fn withhold_arguments(&mut self) {
        for wire::KernelMessage { text, .. } in &mut self.messages {
            let ends =
                BEFORE_ARGUMENTS.iter().filter_map(|words| Some(text.find(words)? + words.len()));
            if let Some(end) = ends.min() {
                text.replace_range(end.., " (only for admins)");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_withheld_from_messages_of_the_kernel() {
        let shown = |message: &str| {
            let message = wire::KernelMessage { text: message.to_owned(), ..Default::default() };
            let mut reply = wire::KernelLogReply { messages: vec![message] };
            reply.withhold_arguments();
            reply.messages.remove(0).text
        };
        for message in [
            "Command line: ro password=hunter2",
            "Unknown kernel command line parameters \"password=hunter2\", will be passed to user space.",
            "audit: type=1309 audit(1.2:3): argc=2 a0=\"db\" a1=\"hunter2\"",
        ] {
            assert!(!shown(message).contains("hunter2"), "{message}");
        }
        assert_eq!(shown("eth0: link up"), "eth0: link up");
    }
}
