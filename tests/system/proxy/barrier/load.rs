//! Generates commands of many kinds, and records which effect each reply depends on.

use bytes::BytesMut;
use redoubt_tests::encode_args;

/// An effect is a command that the server writes to its replication stream. The test identifies it by the command's name and by a token in
/// its arguments. For some effects, the name depends on the server's version.
#[derive(Clone, Debug)]
pub struct Effect {
    /// The possible command names.
    pub names: &'static [&'static str],
    /// A token that appears in this effect's arguments. No other effect with one of `names` contains the same token.
    pub token: String,
}

/// The kind of reply that reveals a command's effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevealingReply {
    /// Any reply except an error.
    Success,
    /// An error from a script that fails after its write.
    Error,
    /// A null reply, because the key has expired.
    Nil,
}

/// A command and the effect that its reply reveals.
#[derive(Debug)]
pub struct ExpectedReply {
    /// The effect, if there is one.
    pub effect: Option<(RevealingReply, Effect)>,
    /// The command's text, for failure messages.
    pub command: String,
}

/// A pipeline of commands.
#[derive(Default)]
pub struct Batch {
    /// The encoded commands.
    pub bytes: BytesMut,
    /// One expectation per reply.
    pub replies: Vec<ExpectedReply>,
}

/// The effects that delete a key after it has expired or lost its last element.
pub const DELETE_EFFECTS: &[&str] = &["DEL", "UNLINK"];

const KINDS: u64 = 16;
const TWO_WRITES: &str = "redis.call('SET', KEYS[1], 1) redis.call('RPUSH', KEYS[2], ARGV[1]) return 1";
const FAILS_HALFWAY: &str = "redis.call('SET', KEYS[1], 1) return redis.error_reply('HALFWAY')";

impl Batch {
    /// Adds a command whose reply reveals no effect.
    fn add_without_effect(&mut self, args: &[&str]) {
        encode_args(args, &mut self.bytes);
        self.replies.push(ExpectedReply {
            effect: None,
            command: args.join(" "),
        });
    }

    fn add_with_effect(
        &mut self,
        args: &[&str],
        when: RevealingReply,
        names: &'static [&'static str],
        token: &str,
    ) {
        encode_args(args, &mut self.bytes);
        let effect = Effect {
            names,
            token: token.to_owned(),
        };
        self.replies.push(ExpectedReply {
            effect: Some((when, effect)),
            command: args.join(" "),
        });
    }

    fn add_write(&mut self, args: &[&str], names: &'static [&'static str], token: &str) {
        self.add_with_effect(args, RevealingReply::Success, names, token);
    }

    /// Adds the commands of kind number `n % KINDS`. Everything that they write contains `token`. `old`, if given, is the token of a much
    /// earlier write that created a key with an expiry time.
    pub fn add(&mut self, n: u64, token: &str, old: Option<&str>) {
        let key = |kind: &str| format!("{kind}:{token}");
        let (a, b) = (key("a"), key("b"));
        let (a, b) = (a.as_str(), b.as_str());
        match n % KINDS {
            0 => self.add_write(&["SET", a, "v"], &["SET"], token),
            1 => {
                self.add_write(&["SET", &key("ttl"), "v", "PX", "1"], &["SET"], token);
                if let Some(old) = old {
                    self.add_with_effect(
                        &["GET", &format!("ttl:{old}")],
                        RevealingReply::Nil,
                        DELETE_EFFECTS,
                        old,
                    );
                }
            }
            2 => self.add_write(&["EVAL", TWO_WRITES, "2", a, b, "v"], &["RPUSH"], token),
            3 => self.add_with_effect(
                &["EVAL", FAILS_HALFWAY, "1", a],
                RevealingReply::Error,
                &["SET"],
                token,
            ),
            4 => {
                self.add_without_effect(&["MULTI"]);
                for command in [
                    &["SET", a, "1"][..],
                    &["HSET", b, "f", "v"],
                    &["PUBLISH", "news", token],
                ] {
                    self.add_without_effect(command);
                }
                self.add_write(&["EXEC"], &["HSET"], token);
            }
            // A blocked client waits for this element. `blocking_pop` builds that client's command.
            5 => self.add_write(&["RPUSH", &key("queue"), "v"], &["RPUSH"], token),
            6 => {
                self.add_write(&["XADD", a, "*", "f", "v"], &["XADD"], token);
                self.add_write(&["XGROUP", "CREATE", a, "g", "0"], &["XGROUP"], token);
                self.add_write(
                    &["XREADGROUP", "GROUP", "g", "c", "STREAMS", a, ">"],
                    &["XCLAIM"],
                    token,
                );
            }
            7 => {
                self.add_write(&["SADD", a, "one", "two"], &["SADD"], token);
                self.add_write(&["SPOP", a], &["SREM", "SPOP"], token);
            }
            8 => {
                self.add_write(&["ZADD", a, "1", "one", "2", "two"], &["ZADD"], token);
                self.add_write(&["ZPOPMIN", a], &["ZPOPMIN", "ZREM"], token);
            }
            9 => {
                self.add_write(&["INCRBYFLOAT", a, "1.5"], &["SET"], token);
                self.add_write(&["GETDEL", a], &["DEL", "UNLINK", "GETDEL"], token);
            }
            10 => {
                self.add_write(&["RPUSH", a, "one"], &["RPUSH"], token);
                self.add_write(&["LMOVE", a, b, "LEFT", "RIGHT"], &["LMOVE"], token);
            }
            11 => {
                self.add_write(&["HINCRBYFLOAT", a, "f", "1.5"], &["HSET", "HSETEX"], token);
                self.add_write(&["EXPIRE", a, "1000"], &["PEXPIREAT"], token);
                self.add_write(&["PERSIST", a], &["PERSIST"], token);
            }
            12 => {
                self.add_write(&["SETBIT", a, "7", "1"], &["SETBIT"], token);
                self.add_write(&["COPY", a, b], &["COPY"], token);
                self.add_write(&["RENAME", b, &key("c")], &["RENAME"], token);
            }
            13 => self.add_write(&["FCALL", "put", "1", a], &["SET"], token),
            14 => {
                self.add_write(&["PFADD", a, "one"], &["PFADD"], token);
                self.add_write(
                    &["GEOADD", b, "13.3", "52.5", "berlin"],
                    &["GEOADD", "ZADD"],
                    token,
                );
            }
            _ => self.add_write(&["PUBLISH", "news", token], &["PUBLISH"], token),
        }
    }

    /// Returns a `BLPOP` command and its effect. The command blocks until `add` with kind number 5 and the same `token` has supplied an
    /// element.
    pub fn blocking_pop(token: &str) -> (BytesMut, Effect) {
        let mut bytes = BytesMut::new();
        encode_args(&["BLPOP", &format!("queue:{token}"), "0"], &mut bytes);
        let names = &["LPOP", "BLPOP"];
        (
            bytes,
            Effect {
                names,
                token: token.to_owned(),
            },
        )
    }

    /// Whether the commands that `add` generates for `n` push an element that a blocked client waits for.
    pub fn is_awaited(n: u64) -> bool {
        n % KINDS == 5
    }

    /// Whether the commands that `add` generates for `n` write a key that expires almost at once.
    pub fn expires(n: u64) -> bool {
        n % KINDS == 1
    }
}
