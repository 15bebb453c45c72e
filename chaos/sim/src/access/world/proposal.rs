//! Commands before and after they enter a site's log.

use federation_core::{Command, Reply, State};

use super::model::KnownLosses;
use super::rights::Rights;

/// Commands on their way into a site's log.
#[derive(Debug, Clone)]
pub(crate) struct Proposal {
    pub(crate) site: usize,
    pub(crate) commands: Vec<Command>,
    pub(crate) origin: Origin,
}

/// The sender of a proposal, with the facts that the oracle needs about it.
#[derive(Debug, Clone)]
pub(crate) enum Origin {
    Poll,
    /// Any other process of the site.
    Internal,
    /// A user, which needs these rights.
    User(Rights),
    /// The holder of a list, which knows of these losses.
    Holder(KnownLosses),
}

/// One applied command of the main site.
pub(crate) struct Commit<'a> {
    pub(crate) command: &'a Command,
    pub(crate) origin: &'a Origin,
    pub(crate) reply: &'a Reply,
    pub(crate) before: &'a State,
    pub(crate) after: &'a State,
}

impl Commit<'_> {
    /// The commands that took effect, without their envelope.
    pub(crate) fn effective(&self) -> Vec<&Command> {
        if let (Command::Audited(envelope), Reply::Each(replies)) = (self.command, self.reply) {
            let all = envelope.commands.iter().zip(replies);
            return all.filter(|(_, it)| is_effective(&it.reply)).map(|(it, _)| it).collect();
        }
        Vec::from_iter(is_effective(self.reply).then_some(self.command))
    }
}

fn is_effective(reply: &Reply) -> bool {
    matches!(reply, Reply::Done | Reply::Jobs { repeated: false, .. })
}
