//! `mainstay user …`: lists and changes the users of the client port.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use mainstay_proto::control::{
    ChangeUserRequest, CreateUserRequest, DeleteUserRequest, DescribeUserRequest, ListUsersRequest, Rights,
    User, UserQuota, UserSecret,
};
use serde::Serialize;

use crate::connect::{Admin, IGNORED, Target, change_error, rpc_error};
use crate::limits::{Quota, UserQuotaArgs};
use crate::output::{Format, Row, print_done, print_rows, print_stderr};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user. Without --new-secret-file, a secret key is generated and printed only this once.
    Create {
        /// The access key.
        name: String,
        /// File with the secret key.
        #[arg(long, value_name = "FILE")]
        new_secret_file: Option<PathBuf>,
        #[command(flatten)]
        rights: RightsArgs,
        #[command(flatten)]
        quota: UserQuotaArgs,
    },
    /// List all users.
    List,
    /// Show the rights and the quota of a user.
    Describe { name: String },
    /// Change the secret key of a user, replace all its rights, or change single limits of its quota.
    Change {
        name: String,
        /// File with the new secret key.
        #[arg(long, value_name = "FILE")]
        new_secret_file: Option<PathBuf>,
        /// Generate a new secret key and print it, only this once.
        #[arg(long, conflicts_with = "new_secret_file")]
        new_secret: bool,
        #[command(flatten)]
        rights: RightsArgs,
        #[command(flatten)]
        quota: UserQuotaArgs,
    },
    /// Delete a user. From then on, its calls are refused.
    Delete { name: String },
}

#[derive(Debug, Args)]
pub(crate) struct RightsArgs {
    /// Allow everything.
    #[arg(long, conflicts_with = "allow")]
    admin: bool,
    /// Allow actions:topic:name or actions:group:name, such as publish,subscribe:topic:orders-*. Actions are publish,
    /// subscribe and manage. A * at the end of the name stands for any text. May be given several times.
    #[arg(long, value_name = "GRANT")]
    allow: Vec<String>,
}

impl RightsArgs {
    fn into_rights(self) -> Option<Rights> {
        (self.admin || !self.allow.is_empty()).then_some(Rights { admin: self.admin, grants: self.allow })
    }
}

#[derive(Debug, Serialize)]
struct UserRow {
    name: String,
    admin: bool,
    grants: Vec<String>,
    quota: Quota,
    /// Set only if the key was just generated. The brokers never show it again.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_key: Option<String>,
}

impl UserRow {
    fn new(user: User) -> Self {
        let Rights { admin, grants } = user.rights.unwrap_or_default();
        Self { name: user.name, admin, grants, quota: Quota::of_user(user.quota), secret_key: None }
    }

    fn rights(&self) -> String {
        match (self.admin, self.grants.as_slice()) {
            (true, _) => "everything".to_owned(),
            (false, []) => "nothing".to_owned(),
            (false, grants) => grants.join(" "),
        }
    }
}

impl Row for UserRow {
    const COLUMNS: &'static [&'static str] = &["name", "rights", "quota"];

    fn cells(&self) -> Vec<String> {
        vec![self.name.clone(), self.rights(), self.quota.cell()]
    }
}

pub(crate) async fn run(command: UserCommand, target: &Target, format: Format) -> anyhow::Result<()> {
    match command {
        UserCommand::Create { name, new_secret_file, rights, quota } => {
            let (secret, generated) = read_or_generate_secret(new_secret_file.as_deref())?;
            let rights = Some(rights.into_rights().unwrap_or_default());
            let user = User { name, rights, revision: 0, quota: quota.applied_to(None) };
            create(&mut target.admin().await?, format, user, secret, generated).await
        }
        UserCommand::List => {
            let answer =
                target.admin().await?.list_users(ListUsersRequest {}).await.map_err(|s| rpc_error(&s))?;
            let answer = answer.into_inner();
            if !answer.auth_enabled && format == Format::Table {
                print_stderr(
                    "mainstay: access control is off ([auth] enabled = false): clients need no credentials",
                );
            }
            print_rows(format, &answer.users.into_iter().map(UserRow::new).collect::<Vec<_>>())
        }
        UserCommand::Describe { name } => {
            print_rows(format, &[UserRow::new(describe(&mut target.admin().await?, &name).await?)])
        }
        UserCommand::Change { name, new_secret_file, new_secret, rights, quota } => {
            let (secret, generated) = match (&new_secret_file, new_secret) {
                (None, false) => (None, None),
                (path, _) => {
                    let (secret, generated) = read_or_generate_secret(path.as_deref())?;
                    (Some(secret), generated)
                }
            };
            let rights = rights.into_rights();
            if secret.is_none() && rights.is_none() && !quota.is_given() {
                bail!("nothing to change: give a secret key, rights or a limit");
            }
            let mut admin = target.admin().await?;
            let quota = match quota.is_given() {
                true => Some(quota.applied_to(describe(&mut admin, &name).await?.quota).unwrap_or_default()),
                false => None,
            };
            let request = ChangeUserRequest { name, secret, rights, quota };
            let answer = admin.change_user(request).await.map_err(change_error)?;
            let user = answer.into_inner().user.context("the broker answered without a user")?;
            let checked = quota.map_or(Ok(()), |quota| require_quota(&user, quota));
            print_user(format, "changed", UserRow { secret_key: generated, ..UserRow::new(user) }, checked)
        }
        UserCommand::Delete { name } => {
            let request = DeleteUserRequest { name: name.clone() };
            target.admin().await?.delete_user(request).await.map_err(change_error)?;
            print_done(format, &format!("user {name} deleted"), &serde_json::json!({ "deleted": name }))
        }
    }
}

async fn describe(admin: &mut Admin, name: &str) -> anyhow::Result<User> {
    let request = DescribeUserRequest { name: name.to_owned() };
    let answer = admin.describe_user(request).await.map_err(|s| rpc_error(&s))?;
    answer.into_inner().user.context("the broker answered without a user")
}

async fn create(
    admin: &mut Admin,
    format: Format,
    user: User,
    secret: UserSecret,
    generated: Option<String>,
) -> anyhow::Result<()> {
    let request = CreateUserRequest { user: Some(user.clone()), secret: Some(secret) };
    let answer = admin.create_user(request).await.map_err(change_error)?;
    let what = if answer.into_inner().created { "created" } else { "exists already" };
    let checked = match user.quota {
        Some(quota) => {
            let stored = describe(admin, &user.name).await.context("its quota cannot be checked");
            stored.and_then(|stored| require_quota(&stored, quota))
        }
        None => Ok(()),
    };
    print_user(format, what, UserRow { secret_key: generated, ..UserRow::new(user) }, checked)
}

fn require_quota(stored: &User, quota: UserQuota) -> anyhow::Result<()> {
    ensure!(stored.quota.unwrap_or_default() == quota, "its quota is not in force: {IGNORED}");
    Ok(())
}

/// Fails if the check of the quota has failed. A generated key is in force all the same, and must not be lost.
fn print_user(format: Format, what: &str, row: UserRow, checked: anyhow::Result<()>) -> anyhow::Result<()> {
    let key = row.secret_key.as_ref().map(|key| format!("\nsecret key, shown only this once: {key}"));
    let (done, key) = (format!("user {} {what}", row.name), key.unwrap_or_default());
    if let Err(error) = checked {
        bail!("{done}, but {error:#}{key}");
    }
    print_done(format, &format!("{done}; rights: {}; quota: {}{key}", row.rights(), row.quota.cell()), &row)
}

/// Reads the secret from the file. Without a file, generates one and returns its text, too.
fn read_or_generate_secret(path: Option<&Path>) -> anyhow::Result<(UserSecret, Option<String>)> {
    if let Some(path) = path {
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read --new-secret-file {}", path.display()))?;
        return Ok((UserSecret { text: text.trim().to_owned() }, None));
    }
    let text = format!("{:032x}", rand::random::<u128>());
    Ok((UserSecret { text: text.clone() }, Some(text)))
}
