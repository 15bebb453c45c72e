//! A user on the command line: its name, or a Unix name that cannot be a user's name.

use std::str::FromStr;

use federation_client::Client;
use federation_client::display::joined;
use federation_terminal::error::{Failure, Outcome};
use specs::fault::FaultCode;
use specs::id::{ParseIdError, UnixName, UserId};
use specs::wire::client::{UserList, UserViews};
use specs::wire::method::rpc;

#[derive(Debug, Clone)]
pub(crate) struct UserName {
    /// The text, or its valid spelling.
    pub(super) id: UserId,
    /// The text, if it is not a valid name.
    pub(super) unix_name: Option<UnixName>,
}

impl FromStr for UserName {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        UserId::new(text).map(|id| Self { id, unix_name: None }).or_else(|error| {
            let (id, unix_name) = UserId::similar_to(text).zip(text.parse().ok()).ok_or(error)?;
            Ok(Self { id, unix_name: Some(unix_name) })
        })
    }
}

impl UserName {
    /// The existing user. A Unix name has to match exactly: `JDoe` and `jdoe` may be two people.
    pub(super) async fn resolve(self, client: &mut Client) -> Outcome<UserId> {
        let Some(name) = self.unix_name else { return Ok(self.id) };
        let users = all_users(client).await?.users.into_iter();
        let named = users.filter(|view| view.unix_name.as_ref() == Some(&name));
        match named.map(|view| view.user).collect::<Vec<_>>().as_slice() {
            [user] => Ok(user.clone()),
            [] => {
                let message = format!("no user has the Unix name {name}");
                Err(Failure::new(FaultCode::NotFound, message)
                    .with_hint("see `federation user ls`"))
            }
            users => {
                let message = format!("several users have the Unix name {name}: {}", joined(users));
                Err(Failure::new(FaultCode::Conflict, message).with_hint("name one of them"))
            }
        }
    }
}

pub(crate) async fn all_users(client: &mut Client) -> Outcome<UserViews> {
    let mut request = UserList { user: None, after: None };
    let mut all = client.call(rpc::UserList, &request).await?;
    while all.has_more {
        request.after = all.users.last().map(|view| view.user.clone());
        let page = client.call(rpc::UserList, &request).await?;
        all.users.extend(page.users);
        all.has_more = page.has_more;
        all.revision = page.revision;
    }
    Ok(all)
}
