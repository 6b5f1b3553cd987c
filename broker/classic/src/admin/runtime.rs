//! Figures about this broker group, under the names that RocketMQ's tools look for.

use mainstay_messaging::classic::log_offset;
use mainstay_node::config::FlushMode;
use mainstay_node::metrics::Flow;
use mainstay_record::RecordId;
use mainstay_service::{MAX_BODY_BYTES, Statistics, StorageFigures, Window, wall_clock};
use serde_json::{Value, json};

use crate::ClassicApi;
use crate::exchange::{Handled, Request, Response, ok, ok_json};

/// Parts of RocketMQ that Mainstay does not have, and times that it does not measure in this way. Tools fail or print
/// `null` without these figures, so they are 0.
const ABSENT: [&str; 23] = [
    "ackThreadPoolQueueHeadWaitTimeMills",
    "ackThreadPoolQueueSize",
    "dispatchBehindBytes",
    "dispatchMaxBuffer",
    "getMessageEntireTimeMax",
    "pageCacheLockTimeMills",
    "pullThreadPoolQueueCapacity",
    "pullThreadPoolQueueHeadWaitTimeMills",
    "pullThreadPoolQueueSize",
    "putMessageEntireTimeMax",
    "queryThreadPoolQueueCapacity",
    "queryThreadPoolQueueHeadWaitTimeMills",
    "queryThreadPoolQueueSize",
    "remainHowManyDataToFlush",
    "remainTransientStoreBufferNumbs",
    "sendThreadPoolQueueCapacity",
    "sendThreadPoolQueueHeadWaitTimeMills",
    "sendThreadPoolQueueSize",
    "startAcceptSendRequestTimeStamp",
    "timerDequeueTps",
    "timerEnqueueTps",
    "timerOffsetBehind",
    "timerReadBehind",
];
/// RocketMQ's histogram of the time that storing a message takes, without any message.
const NO_PUT_TIMES: &str = "[<=0ms]:0 [0~10ms]:0 [10~50ms]:0 [50~100ms]:0 [100~200ms]:0 [200~500ms]:0 \
    [500ms~1s]:0 [1~2s]:0 [2~3s]:0 [3~4s]:0 [4~5s]:0 [5~10s]:0 [10s~]:0";

pub(super) async fn runtime_info(api: &ClassicApi) -> Handled {
    let statistics = &api.service.statistics;
    let (started, boot) = statistics.started();
    let seconds = started.elapsed().as_secs();
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    let mut table: Value = ABSENT.into_iter().map(|name| (name, "0")).collect();
    let general = [
        ("bootTimestamp", boot.0.to_string()),
        ("brokerActive", "true".to_owned()),
        ("brokerVersion", ok().version.to_string()),
        ("brokerVersionDesc", concat!("Mainstay_", env!("CARGO_PKG_VERSION")).to_owned()),
        ("getMissTps", "0 0 0".to_owned()),
        ("putMessageDistributeTime", NO_PUT_TIMES.to_owned()),
        ("runtime", format!("[ {days} days, {hours} hours, {minutes} minutes, {} seconds ]", seconds % 60)),
    ];
    let storage = storage_figures(statistics.storage().await?);
    for (name, value) in general.into_iter().chain(storage).chain(traffic_figures(statistics)) {
        table[name] = value.into();
    }
    Ok(ok_json(json!({ "table": table })))
}

fn traffic_figures(statistics: &Statistics) -> impl Iterator<Item = (&'static str, String)> {
    let rates = |flow| {
        let windows = [Window::TenSeconds, Window::Minute, Window::TenMinutes];
        windows.map(|window| format!("{:.2}", statistics.rate(&flow, window))).join(" ")
    };
    let (now, mornings, delivered) = (statistics.totals(), statistics.mornings(), rates(Flow::AllDelivered));
    let totals = [
        ("msgGetTotalTodayMorning", mornings.today.delivered.messages),
        ("msgGetTotalTodayNow", now.delivered.messages),
        ("msgGetTotalYesterdayMorning", mornings.yesterday.delivered.messages),
        ("msgPutTotalTodayMorning", mornings.today.stored.messages),
        ("msgPutTotalTodayNow", now.stored.messages),
        ("msgPutTotalYesterdayMorning", mornings.yesterday.stored.messages),
        ("putMessageAverageSize", now.stored.bytes / now.stored.messages.max(1)),
        ("putMessageSizeTotal", now.stored.bytes),
        ("putMessageTimesTotal", now.stored.messages),
    ];
    // Version 4 has the name with one "r".
    let deliveries = ["getFoundTps", "getTotalTps", "getTransferedTps", "getTransferredTps"];
    let totals = totals.into_iter().map(|(name, total)| (name, total.to_string()));
    totals.chain(deliveries.map(|name| (name, delivered.clone()))).chain([("putTps", rates(Flow::AllStored))])
}

fn storage_figures(storage: StorageFigures) -> [(&'static str, String); 7] {
    let StorageFigures { oldest_message, delayed_messages, log, volume } = storage;
    let offset = |index| log_offset(RecordId { index, slot: 0 }).to_string();
    let [total, free] = [volume.total, volume.available].map(|bytes| bytes as f64 / f64::from(1 << 30));
    let ratio = format!("{:.4}", volume.used_ratio());
    [
        ("commitLogDirCapacity", format!("Total : {total:.3} GiB, Free : {free:.3} GiB.")),
        ("commitLogDiskRatio", ratio.clone()),
        ("commitLogMaxOffset", offset(log.end)),
        ("commitLogMinOffset", offset(log.start)),
        ("consumeQueueDiskRatio", ratio),
        // Tools show the age, which is 0 without messages.
        ("earliestMessageTimeStamp", oldest_message.unwrap_or_else(wall_clock).0.to_string()),
        ("timerCongestNum", delayed_messages.to_string()),
    ]
}

/// The settings that have a counterpart in RocketMQ, as Java properties.
pub(super) fn broker_config(api: &ClassicApi, request: &Request) -> Response {
    let config = &api.service.config;
    let flush = if config.flush.kind == FlushMode::Sync { "SYNC_FLUSH" } else { "ASYNC_FLUSH" };
    let lines = [
        format!("brokerClusterName={}", config.cluster),
        format!("brokerName={}", api.service.topology.own_broker_name()),
        format!("listenPort={}", request.store_host.port()),
        format!("flushDiskType={flush}"),
        format!("autoCreateTopicEnable={}", config.topics.auto_create),
        format!("autoCreateSubscriptionGroup={}", config.consumer_groups.auto_create),
        format!("maxMessageSize={MAX_BODY_BYTES}"),
    ];
    ok().with_body(lines.join("\n")).into()
}
