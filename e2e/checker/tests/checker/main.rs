//! Tests the history checker with clean histories, and with histories that break one rule each.

mod attempts;
mod classic;
mod dead_letters;
mod filters_and_priorities;
mod generated;
mod message_groups;
mod message_types;
mod reader;
mod support;
mod violations;
