//! `mainstay member …`: lists the members of broker groups and changes them.
//!
//! The broker that is asked forwards a change to the group's leader. A change is based on a version of the membership.
//! If that version is outdated, the change is computed again and sent once more.

mod change;
mod list;
mod progress;
mod status;

use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::{Args, Subcommand};
use mainstay_proto::control::{AbandonMemberChangeRequest, ChangeMembersRequest};
use mainstay_record::{NodeId, parse_duration};
use serde::Serialize;

use crate::connect::{Admin, Target, change_error};
use crate::output::{Format, print_done, print_rows, print_stderr};
use change::{MembersEdit, NewMembership};
use progress::ChangeProgress;
use status::GroupStatus;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List members with their role, progress and membership version, and brokers that wait to become members.
    List {
        /// Only this broker group.
        #[arg(long)]
        group: Option<u32>,
    },
    /// Replace a member with another node, for example after its volume was lost.
    Replace {
        /// The member to remove: 16 hexadecimal digits, as `list` shows them.
        old: NodeId,
        /// The node that takes its place.
        new: NodeId,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Add a node to the members.
    Add {
        node: NodeId,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Remove a member.
    Remove {
        node: NodeId,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Set how many members must have a message before it is acknowledged (only in mode Sync).
    MinInSync {
        copies: u32,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Cancel a change that still waits for a new member to catch up.
    Abandon {
        /// The broker group.
        #[arg(long, default_value_t = 0)]
        group: u32,
    },
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ChangeArgs {
    /// The broker group.
    #[arg(long, default_value_t = 0)]
    group: u32,
    /// How long to wait until the change is complete. After that, it goes on without this command. 0s does not wait.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    wait: Duration,
}

pub(crate) async fn run(command: MemberCommand, target: &Target, format: Format) -> anyhow::Result<()> {
    let mut admin = target.admin().await?;
    let (change, options) = match command {
        MemberCommand::List { group } => {
            let groups = status::fetch_all(&mut admin).await?;
            if let Some(id) = group {
                status::find(&groups, id)?;
            }
            let shown = groups.iter().filter(|other| group.is_none_or(|id| id == other.id));
            return print_rows(format, &shown.flat_map(list::rows).collect::<Vec<_>>());
        }
        MemberCommand::Abandon { group } => return abandon(&mut admin, group, format).await,
        MemberCommand::Replace { old, new, options } => (MembersEdit::Replace { old, new }, options),
        MemberCommand::Add { node, options } => (MembersEdit::Add { node }, options),
        MemberCommand::Remove { node, options } => (MembersEdit::Remove { node }, options),
        MemberCommand::MinInSync { copies, options } => (MembersEdit::MinInSync { copies }, options),
    };
    let group = options.group;
    let expected = request_change(&mut admin, group, change).await?;
    print_stderr(&format!("broker group {group}: the leader accepted the change"));
    if options.wait.is_zero() {
        return print_done(format, &expected.to_string(), &MembershipJson::new(group, None, &expected));
    }
    let version = wait_until_complete(&mut admin, &expected, options).await?;
    let sentence = format!("broker group {group}: {expected} (version {version})");
    print_done(format, &sentence, &MembershipJson::new(group, Some(version), &expected))
}

#[derive(Debug, Serialize)]
struct MembershipJson {
    group: u32,
    /// `None` while the change is not complete.
    version: Option<u64>,
    voters: Vec<String>,
    write_quorum: u32,
}

impl MembershipJson {
    fn new(group: u32, version: Option<u64>, membership: &NewMembership) -> Self {
        let voters = membership.voters.iter().map(|node| status::hex(*node)).collect();
        Self { group, version, voters, write_quorum: membership.write_quorum }
    }
}

/// Returns when the group's leader has accepted the change.
async fn request_change(admin: &mut Admin, group: u32, change: MembersEdit) -> anyhow::Result<NewMembership> {
    let mut refused_before = None;
    loop {
        let expected = change.apply_to(&GroupStatus::fetch(admin, group).await?)?;
        if let Some((version, reason)) = &refused_before
            && *version == expected.old_version
        {
            bail!("the leader of broker group {group} refused the change: {reason}");
        }
        let request = ChangeMembersRequest { group, change: Some(expected.request()) };
        let answer = admin.change_members(request).await.map_err(change_error)?.into_inner();
        if answer.accepted {
            return Ok(expected);
        }
        if refused_before.is_some() {
            bail!("the leader of broker group {group} refused the change: {}", answer.reason);
        }
        refused_before = Some((expected.old_version, answer.reason));
    }
}

/// Returns the version of the new membership.
async fn wait_until_complete(
    admin: &mut Admin,
    expected: &NewMembership,
    ChangeArgs { group, wait }: ChangeArgs,
) -> anyhow::Result<u64> {
    let deadline = tokio::time::Instant::now() + wait;
    let mut printed = String::new();
    loop {
        let progress = match GroupStatus::fetch(admin, group).await {
            Ok(status) => progress::check(expected, &status),
            Err(error) => ChangeProgress::Ongoing(format!("{error:#}")),
        };
        match progress {
            ChangeProgress::Complete { version } => return Ok(version),
            ChangeProgress::Failed(why) => bail!("broker group {group}: the change failed: {why}"),
            ChangeProgress::Ongoing(line) if tokio::time::Instant::now() >= deadline => {
                return Err(anyhow!(
                    "broker group {group}: the change is not complete after --wait {}s: {line}. It goes on: \
                     `mainstay member list` shows its progress, `mainstay member abandon` cancels it while \
                     it waits for a new member",
                    wait.as_secs()
                ));
            }
            ChangeProgress::Ongoing(line) if line != printed => {
                print_stderr(&format!("broker group {group}: {line}"));
                printed = line;
            }
            ChangeProgress::Ongoing(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn abandon(admin: &mut Admin, group: u32, format: Format) -> anyhow::Result<()> {
    let before = GroupStatus::fetch(admin, group).await?;
    let (changing, version) = before.leader().map(|leader| (leader.changing, leader.membership_version))?;
    let request = AbandonMemberChangeRequest { group };
    let answer = admin.abandon_member_change(request).await.map_err(change_error)?.into_inner();
    if !answer.accepted {
        bail!("the leader of broker group {group} refused to abandon the change: {}", answer.reason);
    }
    // A leader whose log has the final membership has nothing left to abandon.
    let after = GroupStatus::fetch(admin, group).await?;
    if changing && after.leader().map(|leader| leader.changing || leader.membership_version != version)? {
        bail!(
            "broker group {group}: the change has gone too far to be abandoned; `mainstay member list` shows it"
        );
    }
    let done = if changing { "the change is abandoned" } else { "no change was in progress" };
    let value = serde_json::json!({ "group": group, "abandoned": changing });
    print_done(format, &format!("broker group {group}: {done}"), &value)
}
