//! Creates topics and consumer groups. It repeats that, because a forced promotion may truncate their creation.
//!
//! With several broker groups, it also creates and deletes other topics, consumer groups and users all the time. In some
//! plans, each round goes on with [`changes`].

use mainstay_messaging::{
    Command, CreateGroup, CreateTopic, CreateUser, DeleteGroup, DeleteTopic, DeleteUser, QueueCount, Rights,
    TopicKind, UserName, UserSecret,
};

use super::groups::Group;
use super::{ClientContext, ClientInput, Connection, PAUSE, changes, group, topic, topic_name};
use crate::plan::Plan;
use crate::time::SECOND;
use crate::wire::Reply;

/// Pause between two rounds.
const ROUND_PAUSE: u64 = 3 * SECOND;
/// Longest time between two changes.
const CHANGE_PAUSE: u64 = SECOND / 2;

#[derive(Debug)]
pub(crate) struct Admin {
    connection: Connection,
    groups: Vec<Group>,
    commands: Vec<Command>,
    /// The number of commands that every round has. The changes of this round follow them.
    repeated: usize,
    at: usize,
    pub(crate) stopped: bool,
}

impl Admin {
    /// Creates the topics of the plan, and these consumer groups.
    pub(crate) fn new(plan: &Plan, groups: &[Group]) -> Self {
        let topics = plan.topics.iter().enumerate();
        let topics =
            topics.map(|(number, kind)| create_topic(&topic_name(number), *kind, plan.queues(number)));
        let mut commands: Vec<Command> =
            topics.chain(groups.iter().map(|group| Command::CreateGroup(group.command()))).collect();
        if let Some(like) = groups.first().filter(|_| plan.groups > 1) {
            // Some exist only during a round, the others only between two rounds.
            let (first, last) = (passing("campaign", like, plan), passing("survey", like, plan));
            let during = first.iter().map(|(create, _)| create).chain(last.iter().map(|(_, delete)| delete));
            let between = first.iter().map(|(_, delete)| delete).chain(last.iter().map(|(create, _)| create));
            commands = during.cloned().chain(commands).chain(between.cloned()).collect();
        }
        Self {
            connection: Connection::default(),
            groups: groups.to_vec(),
            repeated: commands.len(),
            commands,
            at: 0,
            stopped: false,
        }
    }

    pub(super) fn take(&mut self, input: ClientInput, context: &mut ClientContext<'_>) {
        if matches!(input, ClientInput::Wake) {
            if self.connection.pending.is_none() && !self.stopped {
                let command = self.commands[self.at].clone();
                self.connection.send(command, 0, context);
            }
            return;
        }
        let Some(reply) = self.connection.answer(input, context) else { return };
        let mut pause = PAUSE;
        if matches!(reply, Some(Reply::Done(_))) {
            if self.at + 1 == self.repeated && context.plan.changes {
                self.commands.truncate(self.repeated);
                self.commands.extend(changes::round(&self.groups, context));
            }
            self.at = (self.at + 1) % self.commands.len();
            pause = match self.at {
                0 => ROUND_PAUSE,
                at if at > self.repeated => context.rng.below(CHANGE_PAUSE),
                _ => 0,
            };
        }
        context.effects.push(super::ClientEffect::Wake { after: pause });
    }
}

fn create_topic(name: &str, kind: TopicKind, queues: QueueCount) -> Command {
    Command::CreateTopic(CreateTopic::new(topic(name), kind, queues))
}

/// Creates a topic, a consumer group and a user of this name, each with the command that deletes it.
fn passing(name: &str, like: &Group, plan: &Plan) -> [(Command, Command); 3] {
    let user = UserName::new(name).unwrap_or_else(|error| panic!("{error}"));
    let secret = UserSecret::new("a-long-secret").unwrap_or_else(|error| panic!("{error}"));
    let create_user =
        CreateUser { name: user.clone(), secret, rights: Rights::Admin, quota: Default::default() };
    let delete_group = DeleteGroup { name: group(name), with_dead_letters: true };
    [
        (
            create_topic(name, TopicKind::Normal, plan.queues(0)),
            Command::DeleteTopic(DeleteTopic { name: topic(name) }),
        ),
        (
            Command::CreateGroup(CreateGroup { name: group(name), ..like.command() }),
            Command::DeleteGroup(delete_group),
        ),
        (Command::CreateUser(create_user), Command::DeleteUser(DeleteUser { name: user })),
    ]
}
