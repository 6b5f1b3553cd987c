//! A client of the classic protocol.
//!
//! The broker's deadlines for this protocol are fixed, and a frozen machine exceeds them. So the client repeats a request
//! that has run out of time, as real clients do. [`Classic::once`] is for requests that must not take effect twice.

use std::io;
use std::time::{Duration, Instant};

use bytes::BytesMut;

use super::*;

/// A little below the broker's shortest deadline, which is that for locks.
const SHORTEST_DEADLINE: Duration = Duration::from_millis(800);
/// The broker waits at least this long for the rest of a frame, and searches a little longer for a key.
const LONGER_DEADLINE: Duration = Duration::from_secs(5);

pub(super) struct Classic {
    pub(super) stream: TcpStream,
    pub(super) unread: Vec<Frame>,
    pub(super) user: Option<&'static str>,
    /// Whether the leader may change, which can leave an outcome unknown before any deadline.
    pub(super) expects_elections: bool,
    /// Whether the broker has given up a request of this client.
    pub(super) was_given_up: bool,
    address: SocketAddr,
    /// The start of the next frame. It is kept here, so that waiting for a frame can be cancelled.
    buffer: BytesMut,
    opaque: i32,
}

fn is_outcome_unknown(response: &Frame) -> bool {
    response.remark.ends_with("outcome unknown")
}

/// Whether the broker has given up the request because time ran out or the leader changed.
fn is_given_up(request: &Frame, response: &Frame, took: Duration) -> bool {
    let has_failed = [SYSTEM_ERROR, SERVICE_NOT_AVAILABLE].contains(&response.code);
    is_outcome_unknown(response)
        || (has_failed && took >= SHORTEST_DEADLINE)
        || (request.code == QUERY_MESSAGE && took >= LONGER_DEADLINE)
}

impl Classic {
    pub(super) async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self {
            stream,
            unread: Vec::new(),
            user: None,
            expects_elections: false,
            was_given_up: false,
            address,
            buffer: BytesMut::new(),
            opaque: 0,
        }
    }

    /// Connects again after the broker has closed the connection in the middle of a frame that began at `began`.
    pub(super) async fn reconnect(&mut self, began: Instant, error: &io::Error) {
        assert!(began.elapsed() >= LONGER_DEADLINE, "{error}");
        *self = Self {
            user: self.user,
            expects_elections: self.expects_elections,
            was_given_up: true,
            opaque: self.opaque,
            ..Self::connect(self.address).await
        };
    }

    /// Returns the request's opaque.
    pub(super) async fn begin(&mut self, frame: Frame) -> i32 {
        self.try_begin(frame).await.unwrap()
    }

    async fn try_begin(&mut self, mut frame: Frame) -> io::Result<i32> {
        self.opaque += 1;
        if let Some(user) = self.user {
            frame.fields.push(signature::ACCESS_KEY, user);
            frame.fields.push(signature::SIGNATURE, signature::sign(&frame, crate::users::SECRET));
        }
        self.stream.write_all(&Frame { opaque: self.opaque, ..frame }.encode()).await?;
        Ok(self.opaque)
    }

    pub(super) async fn next(&mut self, is_wanted: impl Fn(&Frame) -> bool) -> io::Result<Frame> {
        loop {
            if let Some(at) = self.unread.iter().position(&is_wanted) {
                return Ok(self.unread.remove(at));
            }
            let length = self.buffer.first_chunk().map(|length| 4 + u32::from_be_bytes(*length) as usize);
            if let Some(length) = length.filter(|length| *length <= self.buffer.len()) {
                self.unread.push(Frame::decode(&self.buffer.split_to(length).freeze()).unwrap());
                continue;
            }
            self.buffer.reserve(64 << 10);
            let reading = tokio::time::timeout_at(soon().into(), self.stream.read_buf(&mut self.buffer));
            if reading.await.expect("a frame arrives")? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    pub(super) async fn response(&mut self, opaque: i32) -> io::Result<Frame> {
        self.next(|frame| frame.kind == FrameKind::Response && frame.opaque == opaque).await
    }

    /// The next request of the broker with this code.
    pub(super) async fn called(&mut self, code: i32) -> Frame {
        self.next(|frame| frame.kind != FrameKind::Response && frame.code == code).await.unwrap()
    }

    /// Repeats the request while the broker gives it up, unless the response `is_final`.
    async fn repeat(&mut self, frame: Frame, is_final: fn(&Frame) -> bool) -> Frame {
        let deadline = soon();
        loop {
            let began = Instant::now();
            let exchange = async {
                let opaque = self.try_begin(frame.clone()).await?;
                self.response(opaque).await
            };
            match exchange.await {
                Ok(response) => {
                    let took = began.elapsed();
                    if !is_given_up(&frame, &response, took) {
                        return response;
                    }
                    let (code, remark) = (frame.code, &response.remark);
                    assert!(
                        took >= SHORTEST_DEADLINE || self.expects_elections,
                        "{code} after {took:?}: {remark}"
                    );
                    self.was_given_up = true;
                    if is_final(&response) {
                        return response;
                    }
                    assert!(Instant::now() < deadline, "{code}: {remark}");
                }
                Err(error) => self.reconnect(began, &error).await,
            }
        }
    }

    /// The request may take effect more than once.
    pub(super) async fn call(&mut self, frame: Frame) -> Frame {
        self.repeat(frame, |_| false).await
    }

    /// Like [`Self::call`], and expects success.
    pub(super) async fn ok(&mut self, frame: Frame) -> Frame {
        let (code, response) = (frame.code, self.call(frame).await);
        assert_eq!(response.code, SUCCESS, "request {code}: {}", response.remark);
        response
    }

    /// Has the request take effect exactly once, if its topic exists and the leader stays. Returns the response, unless
    /// the broker had to answer before it knew the outcome.
    pub(super) async fn once(&mut self, frame: Frame) -> Option<Frame> {
        let (code, response) = (frame.code, self.repeat(frame, is_outcome_unknown).await);
        if is_outcome_unknown(&response) {
            // The command is in the log. This request creates a consumer group, which is applied after that command.
            let group = format!("after-{}", self.opaque);
            self.call(set(on_queue(QUERY_CONSUMER_OFFSET, "t"), "consumerGroup", group)).await;
            return None;
        }
        assert_eq!(response.code, SUCCESS, "request {code}: {}", response.remark);
        Some(response)
    }

    pub(super) async fn json(&mut self, frame: Frame) -> Value {
        serde_json::from_slice(&self.ok(frame).await.body).unwrap()
    }

    /// Joins the group, and waits until the broker announces that to this client.
    pub(super) async fn join(&mut self, client: &str) {
        // The broker tries only once to announce a change.
        repeat_if_stalled("a new member is notified", async |pass, stalls| {
            if pass > 0 {
                self.ok(unregister(client)).await;
            }
            self.ok(heartbeat(client)).await;
            stalls.unless_seen(self.called(NOTIFY_CONSUMER_IDS_CHANGED)).await
        })
        .await;
    }

    pub(super) async fn members(&mut self) -> Value {
        self.json(on_queue(GET_CONSUMER_LIST_BY_GROUP, "t")).await["consumerIdList"].take()
    }

    pub(super) async fn locks(&mut self, client: &str) -> bool {
        self.json(lock(LOCK_BATCH_MQ, client)).await["lockOKMQSet"] != json!([])
    }

    /// The offset after the last message in the first queue of `t`.
    pub(super) async fn max_offset(&mut self) -> u64 {
        number(&self.ok(on_queue(GET_MAX_OFFSET, "t")).await, "offset")
    }
}
