//! The names and command lines of the producers and consumers in the test that kills the leader.

use std::path::Path;

use mainstay_checker::timing;

use crate::HANG_LIMIT;
use crate::classic::is_classic;
use crate::worker::WorkerPart;
use crate::workloads::Workload;

pub(crate) fn producer(topic: &str) -> String {
    format!("{topic}-producer")
}

pub(crate) fn consumer(topic: &str) -> String {
    format!("{topic}-consumer")
}

pub(crate) fn second_member(topic: &str) -> String {
    format!("{topic}-second")
}

pub(crate) fn reader(topic: &str) -> String {
    format!("{topic}-reader")
}

pub(crate) fn revoked_producer(topic: &str) -> String {
    format!("{topic}-revoked")
}

/// The credentials of a part. The name begins with the language.
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) secret: String,
}

impl User {
    pub(crate) fn producer(&self, endpoint: &str, topic: &str, workload: &Workload) -> WorkerPart {
        let rate = match is_classic(&self.name) {
            // A pause is measured from one send to the next.
            _ if timing::is_measured() && workload.shows_pauses() => "20",
            // A classic message costs a pull and a commit as well, and its send times out after 3 s on a busy machine.
            true => "1",
            false => "2",
        };
        let own = ["produce", "--rate", rate, "--in-flight", "4"];
        let options = [&own, &workload.produce_in(&self.name)[..]].concat();
        self.part(producer(topic), endpoint, topic, &options)
    }

    pub(crate) fn plain_producer(&self, endpoint: &str, topic: &str) -> WorkerPart {
        self.part(revoked_producer(topic), endpoint, topic, &["produce", "--rate", "2", "--in-flight", "2"])
    }

    pub(crate) fn consumer(&self, endpoint: &str, topic: &str, workload: &Workload) -> WorkerPart {
        let own = ["--group", topic, "consume"];
        self.part(
            consumer(topic),
            endpoint,
            topic,
            &[&own, &receiving(&self.name)[..], workload.consume].concat(),
        )
    }

    /// A consumer of the group's dead-letter queue.
    pub(crate) fn reader(&self, endpoint: &str, topic: &str) -> WorkerPart {
        let group = format!("{topic}-reader");
        let own = ["--group", &group, "consume"];
        let dead = format!("%DLQ%{topic}");
        let arguments = [&own, &receiving(&self.name)[..], &["--until-idle", "1"]].concat();
        self.part(reader(topic), endpoint, &dead, &arguments)
    }

    fn part(&self, name: String, endpoint: &str, topic: &str, own: &[&str]) -> WorkerPart {
        let start_timeout = HANG_LIMIT.as_secs().to_string();
        let common = ["--endpoints", endpoint, "--topic", topic, "--start-timeout", &start_timeout];
        let user = ["--access-key", &self.name, "--secret-key", &self.secret];
        let arguments = common.iter().chain(&user).chain(own).map(|word| (*word).to_owned()).collect();
        WorkerPart { name, arguments }
    }
}

/// The idle time of a consumer only begins when everything has arrived. It is for what must not come, so it is longer
/// than the visibility timeout and a freeze of the machine together. The push workload has its own idle time.
const RECEIVING: &str = "--batch 8 --invisible 10 --wait 5 --until-idle 20 --in-flight 4";

const CLASSIC_RECEIVING: &str = "--kind push --until-idle 3";

fn receiving(language: &str) -> Vec<&'static str> {
    let options = if is_classic(language) { CLASSIC_RECEIVING } else { RECEIVING };
    options.split(' ').collect()
}

/// Gives each part an option that names a file.
pub(crate) fn add_file(parts: &mut [WorkerPart], option: &str, file: &Path) {
    for part in parts {
        part.arguments.extend([option.to_owned(), file.display().to_string()]);
    }
}
