//! `federation sso …`: the site's OpenID providers, and the rights of their groups.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use federation_client::display::{joined, span};
use federation_client::documents::sso::SsoDocument;
use federation_client::documents::to_json;
use federation_client::documents::user::parse_role;
use federation_oidc::is_entitlement;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs, parse_span};
use federation_terminal::output::{self, note, pairs};
use specs::fault::FaultCode;
use specs::id::AccountId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    DEFAULT_PROVIDER, Empty, GroupMapping, SsoChange, SsoChanged, SsoProvider, SsoSettings,
    UserRole, provider_name, stored_provider_name,
};
use specs::wire::method::rpc;

use super::user::{with_upgrade_hint, without_repeats};

#[derive(Debug, Subcommand)]
pub(crate) enum SsoCommand {
    /// Add an OpenID provider at which users sign in, or change the given settings of one
    Set(Box<SsoSetArgs>),
    /// Remove a provider; its sessions and the rights from its groups end at once
    Unset(SsoTargetArgs),
    /// Give the members of a group a role; they get it at their next sign-in
    Map(SsoMapArgs),
    /// Remove the mapping of a group; the rights from it end at once
    Unmap {
        /// The group, as `sso show` lists it
        group: String,
        #[command(flatten)]
        target: SsoTargetArgs,
    },
    /// Set how long rights from groups last without a sign-in
    RequireSignIn {
        /// The time, such as `30d`
        #[arg(long, value_parser = parse_limit, value_name = "SPAN", required_unless_present = "never")]
        every: Option<Millis>,
        /// Let them last without a limit
        #[arg(long, conflicts_with = "every")]
        never: bool,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Show the providers and the mapped groups
    Show(FormatArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SsoTargetArgs {
    /// The provider's name at this site
    #[arg(long, default_value = DEFAULT_PROVIDER, value_name = "NAME")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    provider: String,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SsoSetArgs {
    /// The provider's issuer, such as `https://id.example.org/realms/staff`. With it,
    /// `--groups-claim` and `--trust-names` return to their defaults unless they are given
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// The id of the site's client at the provider
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The provider's name on the sign-in page
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// The claim that lists a user's groups; dots select a nested claim [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// The text between the groups, if the provider joins them into one value
    #[arg(long, value_name = "TEXT")]
    groups_separator: Option<String>,
    /// The scopes to request besides `openid` [default: profile, email, groups and the name of the
    /// groups claim, as far as the provider offers them]
    #[arg(long, value_delimiter = ',', value_name = "SCOPE")]
    scopes: Option<Vec<String>>,
    /// Read only the ID token, not the UserInfo endpoint
    #[arg(long)]
    no_userinfo: bool,
    /// Read the UserInfo endpoint again
    #[arg(long, conflicts_with = "no_userinfo")]
    userinfo: bool,
    /// Take a new user's name at the provider as its Unix name; only if users cannot choose it
    #[arg(long)]
    trust_names: bool,
    #[command(flatten)]
    limits: SsoLimitArgs,
    #[command(flatten)]
    target: SsoTargetArgs,
}

#[derive(Debug, Args)]
struct SsoLimitArgs {
    /// The highest role that the provider's groups may get [default: admin]
    #[arg(long, value_parser = parse_role, value_name = "ROLE")]
    max_role: Option<UserRole>,
    /// Limit the provider's groups to these accounts and their subaccounts
    #[arg(long = "account", value_name = "ACCOUNT", value_delimiter = ',')]
    accounts: Vec<AccountId>,
    /// Remove the limit on accounts
    #[arg(long, conflicts_with = "accounts")]
    any_account: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SsoMapArgs {
    /// The group, as the provider names it
    group: String,
    /// The role: viewer, submitter, operator or admin
    #[arg(long, value_parser = parse_role)]
    role: UserRole,
    /// An account that the members may use, including its subaccounts
    #[arg(long = "account", value_name = "ACCOUNT", value_delimiter = ',')]
    accounts: Vec<AccountId>,
    /// Include the members of subgroups, if the group is a path or an entitlement
    #[arg(long)]
    subgroups: bool,
    #[command(flatten)]
    target: SsoTargetArgs,
}

impl SsoTargetArgs {
    fn stored_name(&self) -> &str {
        stored_provider_name(&self.provider)
    }

    fn not_found(&self) -> Failure {
        Failure::new(FaultCode::NotFound, format!("the site has no provider `{}`", self.provider))
            .with_hint("pass --provider with a name from `federation sso show`")
    }
}

impl SsoSetArgs {
    fn applied_to(self, mut old: SsoProvider) -> SsoProvider {
        if self.issuer.is_some() {
            old.groups_claim = "groups".into();
            old.trusts_names = false;
        }
        let SsoLimitArgs { max_role, accounts, any_account } = self.limits;
        let keeps_accounts = accounts.is_empty() && !any_account;
        let scopes = self.scopes.unwrap_or(old.scopes).join(" ");
        SsoProvider {
            name: self.target.stored_name().to_owned(),
            label: self.label.unwrap_or(old.label),
            issuer: self.issuer.unwrap_or(old.issuer),
            client_id: self.client_id.unwrap_or(old.client_id),
            scopes: scopes.split_whitespace().map(str::to_owned).collect(),
            groups_claim: self.groups_claim.unwrap_or(old.groups_claim),
            groups_separator: self.groups_separator.unwrap_or(old.groups_separator),
            skips_user_info: self.no_userinfo || (old.skips_user_info && !self.userinfo),
            trusts_names: self.trust_names || old.trusts_names,
            role_max: max_role.or(old.role_max),
            accounts: if keeps_accounts { old.accounts } else { without_repeats(accounts) },
        }
    }
}

pub(crate) async fn run(app: &App, command: SsoCommand) -> Outcome<()> {
    let outcome = match command {
        SsoCommand::Set(args) => set(app, *args).await,
        SsoCommand::Unset(target) => unset(app, target).await,
        SsoCommand::Map(args) => map(app, args).await,
        SsoCommand::Unmap { group, target } => unmap(app, group, target).await,
        SsoCommand::RequireSignIn { every, never, format } => {
            let sign_in_within = if never { Some(Millis::ZERO) } else { every };
            change(app, SsoChange { sign_in_within, ..SsoChange::default() }, format).await
        }
        SsoCommand::Show(format) => show(app, format).await,
    };
    outcome.map_err(with_upgrade_hint)
}

/// The site takes zero for no limit, which is the opposite of `--every 0s`.
fn parse_limit(text: &str) -> Result<Millis, String> {
    let limit = Some(parse_span(text)?).filter(|limit| *limit != Millis::ZERO);
    limit.ok_or_else(|| "the time must be more than zero".to_owned())
}

async fn read(app: &App) -> Outcome<SsoSettings> {
    let mut client = app.client()?;
    let settings = client.call(rpc::SsoShow, &Empty {}).await?;
    client.close().await;
    Ok(settings)
}

async fn show(app: &App, format: FormatArgs) -> Outcome<()> {
    print(app, &read(app).await?, format)
}

async fn set(app: &App, args: SsoSetArgs) -> Outcome<()> {
    let format = args.target.format;
    let old = read(app).await?.provider_named(args.target.stored_name()).cloned();
    if old.is_none() && (args.issuer.is_none() || args.client_id.is_none()) {
        let name = &args.target.provider;
        let message = format!("the new provider `{name}` needs --issuer and --client-id");
        return Err(Failure::usage(message).with_hint("`federation sso show` lists the providers"));
    }
    let provider = Some(args.applied_to(old.unwrap_or_default()));
    change(app, SsoChange { provider, ..SsoChange::default() }, format).await
}

async fn unset(app: &App, target: SsoTargetArgs) -> Outcome<()> {
    let settings = read(app).await?;
    let name = target.stored_name();
    // A restore leaves mappings without their provider.
    if name.is_empty() || settings.mappings_of(name).next().is_none() {
        check_target(&settings, &target)?;
    }
    let removal =
        SsoChange { removes_provider: true, provider_name: name.into(), ..SsoChange::default() };
    change(app, removal, target.format).await
}

async fn map(app: &App, args: SsoMapArgs) -> Outcome<()> {
    let SsoMapArgs { group, role, accounts, subgroups, target } = args;
    check_target(&read(app).await?, &target)?;
    let omits_subgroups = is_entitlement(&group) && !subgroups;
    let mapping = Some(GroupMapping {
        group,
        role,
        accounts: without_repeats(accounts),
        provider: target.stored_name().to_owned(),
        includes_subgroups: subgroups,
    });
    change(app, SsoChange { mapping, ..SsoChange::default() }, target.format).await?;
    if omits_subgroups {
        note("members of subgroups are included only with --subgroups");
    }
    Ok(())
}

/// The default provider may be absent at a site that has no other.
fn check_target(settings: &SsoSettings, target: &SsoTargetArgs) -> Outcome<()> {
    let name = target.stored_name();
    let is_only = name.is_empty() && settings.named_providers.is_empty();
    if is_only || settings.provider_named(name).is_some() {
        return Ok(());
    }
    Err(target.not_found())
}

/// A misspelt group would keep its rights unnoticed.
async fn unmap(app: &App, group: String, target: SsoTargetArgs) -> Outcome<()> {
    let was_mapped = read(app).await?.mapping(target.stored_name(), &group).is_some();
    let message = format!("the group `{group}` has no mapping at the provider {}", target.provider);
    let removal = SsoChange {
        unmapped_group: Some(group.clone()),
        provider_name: target.stored_name().to_owned(),
        ..SsoChange::default()
    };
    let settings = send(app, &removal).await?.settings;
    if !was_mapped {
        return Err(
            Failure::new(FaultCode::NotFound, message).with_hint("see `federation sso show`")
        );
    }
    for other in settings.mappings.iter().filter(|it| it.group == group) {
        note(&format!("`{group}` stays mapped at the provider {}", provider_name(&other.provider)));
    }
    print(app, &settings, target.format)
}

async fn change(app: &App, change: SsoChange, format: FormatArgs) -> Outcome<()> {
    print(app, &send(app, &change).await?.settings, format)
}

async fn send(app: &App, change: &SsoChange) -> Outcome<SsoChanged> {
    let mut client = app.client()?;
    // An earlier controller would ignore the name, and change the default provider.
    if change.has_later_fields() {
        client
            .require_version(ClusterVersion::KEY_ROTATION, "this setting of single sign-on")
            .await?;
    }
    let changed = client.call(rpc::SsoSet, change).await?;
    client.close().await;
    changed.remarks.iter().for_each(|remark| note(&format!("warning: {remark}")));
    Ok(changed)
}

fn print(app: &App, settings: &SsoSettings, format: FormatArgs) -> Outcome<()> {
    let output = app.output(format);
    match output.format() {
        Format::Json => return output.document("Sso", to_json(SsoDocument::from(settings))),
        Format::Name => {
            return settings.mappings.iter().try_for_each(|it| output::line(&it.group, "\n"));
        }
        Format::Table => {}
    }
    for provider in settings.providers() {
        print_provider(provider)?;
        output::line("", "\n")?;
    }
    if settings.providers().next().is_none() {
        note("single sign-on is off; turn it on with `federation sso set`");
    } else {
        let limit = settings.sign_in_limit().map(|limit| format!("every {}", span(limit)));
        pairs(&[("Sign-in required", limit.unwrap_or_else(|| "never".into()))])?;
    }
    if settings.mappings.is_empty() {
        return Ok(());
    }
    output::line(&format!("\n{}", output.table_text(&settings.mappings).trim_end()), "\n")
}

/// Leaves out the optional settings that have no value.
fn print_provider(provider: &SsoProvider) -> Outcome<()> {
    let separator = Some(&provider.groups_separator).filter(|it| !it.is_empty());
    let mut rows = vec![
        ("Provider", provider_name(&provider.name).to_owned()),
        ("Label", provider.label.clone()),
        ("Issuer", provider.issuer.clone()),
        ("Client id", provider.client_id.clone()),
        ("Redirect path", provider.callback_path()),
        ("Scopes", joined(&provider.scopes)),
        ("Groups claim", provider.groups_claim.clone()),
        ("Separator", separator.map(|it| format!("{it:?}")).unwrap_or_default()),
        ("UserInfo", if provider.skips_user_info { "not read" } else { "" }.into()),
        ("Unix names", if provider.trusts_names { "the provider's" } else { "sso-NAME" }.into()),
        ("Highest role", provider.role_max.map(|role| role.to_string()).unwrap_or_default()),
        ("Only accounts", joined(&provider.accounts)),
    ];
    rows.retain(|(_, value)| !value.is_empty());
    pairs(&rows)
}
