//! `federation site residency`: where data sets are stored, and where they may be used.

use clap::{Args, Subcommand};
use federation_client::documents::data_set::DataRow;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::{AccountId, Country, DataName, SiteId};
use specs::signals::DataSet;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, RemoveDataSetRequest, SetDataSetRequest, SiteView};
use specs::wire::method::rpc;

use super::requests::{all, change};

pub(crate) async fn run(app: &App, command: DataCommand) -> Outcome<()> {
    match command {
        DataCommand::Ls(format) => {
            let (views, stale) = all(app, rpc::SiteList).await?;
            let mut rows = Vec::new();
            for site in &views.sites {
                rows.extend(site.data.iter().map(|data| DataRow { site, data }));
            }
            app.output(format).as_of(stale).list(&rows, Some(views.revision))
        }
        DataCommand::Add(args) => add(app, args).await,
        DataCommand::Rm { name } => {
            let (before, _) = all(app, rpc::SiteList).await?;
            change(app, rpc::DataSetRemove, &RemoveDataSetRequest { name: name.clone() }).await?;
            app.note_deleted(own_row(&before.sites, &name));
            note(&format!(
                "the residency rules of {name} are removed from this site; the data itself is not \
                 deleted"
            ));
            Ok(())
        }
    }
}

async fn add(app: &App, args: DataAddArgs) -> Outcome<()> {
    let DataAddArgs { name, size, countries, sites, absent, account, public } = args;
    super::country::warn_of_unassigned(&countries);
    let mut client = app.client()?;
    if account.is_some() {
        client.require_version(ClusterVersion::TENANTS, "an owner of a data set").await?;
    }
    let set = DataSet { bytes: size.unwrap_or(0), held: !absent, countries, sites, account };
    let request = SetDataSetRequest { name: name.clone(), set, is_public: public };
    client.call(rpc::DataSetSet, &request).await?;
    let views = client.call(rpc::SiteList, &Empty {}).await?;
    client.close().await;
    note(&match own_row(&views.sites, &name).and_then(|row| row.account().cloned()) {
        Some(owner) => format!("{name} belongs to the account {owner}; --public shows it to all"),
        None => format!("{name} is public, also at peers; --account ACCOUNT gives it an owner"),
    });
    Ok(())
}

fn own_row<'a>(sites: &'a [SiteView], name: &DataName) -> Option<DataRow<'a>> {
    let site = sites.iter().find(|site| site.own)?;
    Some(DataRow { site, data: site.data.iter().find(|data| data.name == *name)? })
}

#[derive(Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// List the data sets of this site and its peers
    Ls(FormatArgs),
    /// Register a data set with its size and where it may be used; repeating the command replaces
    /// the whole entry
    Add(DataAddArgs),
    /// Unregister a data set and its residency rules; the data is not deleted
    Rm { name: DataName },
}

#[derive(Debug, Args)]
pub(crate) struct DataAddArgs {
    /// The data set's name, such as `acme/corpus-2026`
    pub(crate) name: DataName,
    /// The data set's size, such as `800Gi` or `2Ti`
    #[arg(long, value_parser = parse_size, value_name = "SIZE")]
    pub(crate) size: Option<u64>,
    /// Allow its use only in these countries, or in the European Union (`EU`); may be repeated
    #[arg(long = "country", value_name = "COUNTRY")]
    pub(crate) countries: Vec<Country>,
    /// Allow its use only at these sites; may be repeated
    #[arg(long = "site-only", value_name = "SITE")]
    pub(crate) sites: Vec<SiteId>,
    /// Register only the residency rules; this site has no copy of the data
    #[arg(long)]
    pub(crate) absent: bool,
    /// The owner: only this account's users can see and use the data set [default for a new one:
    /// the account with which its name begins]
    #[arg(long)]
    pub(crate) account: Option<AccountId>,
    /// Make the data set visible to all users of this site and its peers
    #[arg(long, conflicts_with = "account")]
    pub(crate) public: bool,
}

fn parse_size(text: &str) -> Result<u64, String> {
    const HINT: &str = "write it as `800Gi` or `2Ti`";
    let units = [("Mi", 20), ("Gi", 30), ("Ti", 40)];
    let found = units.iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, *shift)));
    let (digits, shift) = found.ok_or(HINT)?;
    let count: u64 = digits.parse().map_err(|_| HINT)?;
    if count == 0 || digits.starts_with('+') {
        return Err(HINT.into());
    }
    count.checked_mul(1 << shift).ok_or_else(|| HINT.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_a_unit() {
        assert_eq!(parse_size("2Ti"), Ok(2 << 40));
        assert!(
            ["0Gi", "2T", "Gi", "+1Gi", "99999999999Ti"].iter().all(|it| parse_size(it).is_err())
        );
    }
}
