//! Requests on the classic port. Each one must get a response, and the broker must stay healthy.
//!
//! An input is the request code, lines of `name=value`, `$`, and the body. Mutations of it stay valid frames.

use std::cell::RefCell;

use mainstay_remoting::{Frame, FrameKind};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::test_broker::TestBroker;
use crate::targets::classic::{BATCH, JSON};

thread_local! {
    static BROKER: RefCell<Option<TestBroker>> = const { RefCell::new(None) };
}

const FIELDS: &str = "topic=t consumerGroup=g group=g groupName=g clientID=c clientId=c producerGroup=p queueId=0 \
    queueOffset=0 maxMsgNums=32 sysFlag=5 commitOffset=1 subscription=a offset=16777216 delayLevel=1 timestamp=-1 \
    commitOrRollback=8 commitLogOffset=16777216 invisibleTime=9 key=k maxNum=9 beginTimestamp=0 perm=6 \
    endTimestamp=9223372036854775807 readQueueNums=2 writeQueueNums=2 msgId=7F000001000026940000000001000000";
const CODES: [i32; 45] = [
    17, 105, 106, 34, 38, 11, 12, 14, 15, 29, 30, 32, 33, 36, 37, 41, 42, 46, 200, 21, 26, 28, 201, 202, 203,
    204, 206, 208, 222, 300, 307, 309, 343, 351, 352, 370, 400, 401, 200_050, 200_051, 200_053, 35, 207, 215,
    -1,
];

pub(in crate::targets) fn classic_api(bytes: &[u8]) {
    let Some(request) = request(bytes) else { return };
    BROKER.with_borrow_mut(|slot| {
        let broker = TestBroker::of(slot, |_| {});
        broker.run(async {
            let mut stream = TcpStream::connect(broker.classic).await.expect("a connection");
            // Closed connections would use up the ports of the machine otherwise.
            stream.set_zero_linger().expect("a socket option");
            stream.write_all(&request.encode()).await.expect("sent");
            while read(&mut stream).await.kind != FrameKind::Response {}
        });
        broker.assert_healthy();
    });
}

fn request(bytes: &[u8]) -> Option<Frame> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'$');
    let header = String::from_utf8_lossy(parts.next().filter(|header| header.len() < 40_000)?);
    let mut lines = header.lines().take(100);
    // The first field of a name counts, so no request is held.
    let mut frame =
        Frame::new(lines.next()?.parse().ok()?).with("suspendTimeoutMillis", 0).with("pollTime", 1);
    lines.filter_map(|line| line.split_once('=')).for_each(|(name, value)| frame.fields.push(name, value));
    Some(frame.with_body(parts.next().unwrap_or_default().to_vec()))
}

async fn read(stream: &mut TcpStream) -> Frame {
    let length = stream.read_u32().await.expect("a response");
    let mut frame = length.to_be_bytes().to_vec();
    stream.take(length.into()).read_to_end(&mut frame).await.expect("a whole frame");
    Frame::decode(&frame.into()).expect("a valid frame")
}

pub(in crate::targets) fn classic_api_seeds() -> Vec<Vec<u8>> {
    let input = |code: i32, fields: &str, body: &[u8]| {
        [format!("{code} {fields}$").replace(' ', "\n").as_bytes(), body].concat()
    };
    let send = |code, more: &str, body| {
        input(code, &format!("{more} a=p b=t e=0 f=0 g=1 h=0 i=TAGS\u{1}a\u{2}KEYS\u{1}k"), body)
    };
    let mut seeds = vec![
        send(310, "", b"body"),
        send(320, "", BATCH),
        send(310, "i=DELAY\u{1}1", b"late"),
        send(310, "i=TRAN_MSG\u{1}true\u{2}PGROUP\u{1}p", b"half"),
        send(310, "b=%RETRY%g j=3 l=2", b"failed"),
        send(325, "i=REPLY_TO_CLIENT\u{1}nobody", b"reply"),
        send(310, "f=257", b"\x04\x22\x4d\x18\x60\x40\x82\x02\0\0\x80hi\0\0\0\0"),
        send(310, "f=513", b"\x28\xb5\x2f\xfd\x20\x02\x11\0\0hi"),
    ];
    seeds.extend(CODES.map(|code| input(code, FIELDS, JSON.as_bytes())));
    seeds
}
