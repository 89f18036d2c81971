//! Compares a cluster's replies with those of a plain server, and its master with its replica.

use redoubt_tests::{
    DevCluster, Options, RawClient, Server, assert_equal, ensure, eventually, master_offset, stock_server,
    words_of,
};
use std::path::PathBuf;
use std::time::Duration;

pub(super) const SOON: Duration = Duration::from_secs(20);

/// Returns a fetched server, or the machine's Redis 7.0.
fn program(name: &str) -> PathBuf {
    match name {
        "redis-7.0" => "redis-server".into(),
        name => stock_server(name),
    }
}

/// Sends `commands`, which `|` separates. They are arrays, so that they may use a shared connection.
pub(super) async fn send(client: &mut RawClient, commands: &str) {
    let mut pipeline = redis::pipe();
    for line in commands.split_terminator('|') {
        pipeline.add_command(redis::Cmd::new()).arg(words_of(line));
    }
    assert!(client.send_bytes(&pipeline.get_packed_pipeline()).await);
}

/// Sends `commands`, and returns their replies.
pub(super) async fn replies(client: &mut RawClient, commands: &str) -> String {
    send(client, commands).await;
    client.replies_to("", SOON).await
}

/// Returns the words of `command` as the arguments of a call in Lua, without a space.
pub(super) fn literal(command: &str) -> String {
    format!("unpack({{'{}'}})", words_of(command).join("','"))
}

/// A cluster, and a plain server of the same version.
pub(super) struct Lab {
    pub(super) cluster: DevCluster,
    plain: Server,
}

/// A connection to the proxy, and one to the plain server.
pub(super) struct Clients {
    pub(super) proxied: RawClient,
    pub(super) plain: RawClient,
}

impl Clients {
    /// Asserts that both get the same replies to `commands`.
    pub(super) async fn compare(&mut self, commands: &str) {
        let wanted = replies(&mut self.plain, commands).await;
        assert_eq!(
            replies(&mut self.proxied, commands).await,
            wanted,
            "{commands:.300}"
        );
    }

    /// Sends `commands` to both, and ignores the replies.
    pub(super) async fn send(&mut self, commands: &str) {
        replies(&mut self.plain, commands).await;
        replies(&mut self.proxied, commands).await;
    }
}

impl Lab {
    pub(super) async fn start(server: &str) -> Lab {
        Lab::with_flags(server, "--dynamic-hz yes").await
    }

    /// Gives all servers these `flags`.
    pub(super) async fn with_flags(server: &str, flags: &str) -> Lab {
        let options = Options::default().server(program(server));
        let cluster = DevCluster::start(options.flags("master", flags).flags("replica", flags)).await;
        let plain = Server::start_debuggable(&program(server), &words_of(flags)).await;
        Lab { cluster, plain }
    }

    pub(super) async fn clients(&self) -> Clients {
        Clients {
            proxied: RawClient::connect(self.cluster.port("proxy-1")).await,
            plain: RawClient::connect(self.plain.port).await,
        }
    }

    /// Sends `commands` to the master and the plain server, past the proxy.
    pub(super) async fn configure(&self, commands: &str) {
        for port in [self.cluster.port("master-1"), self.plain.port] {
            let replies = replies(&mut RawClient::connect(port).await, commands).await;
            assert!(!replies.contains("-ERR"), "{commands}: {replies}");
        }
    }

    /// Runs `commands` on the data of `setup`: directly, in a transaction, over RESP3, in scripts, in functions, as a caching client beside
    /// keyspace events, and as a user who may run no script.
    pub(super) async fn check(&self, setup: &str, commands: &str, reads: &str) {
        self.check_commands(setup, commands, reads).await;
        self.configure("ACL SETUSER plain on >secret ~* +@all -@scripting")
            .await;
        let in_transaction = format!("MULTI|PING|{commands}|PING|EXEC");
        for commands in [commands, &in_transaction] {
            self.check_one_way(setup, ("AUTH plain secret", commands), reads)
                .await;
        }
    }

    /// Works like [`Lab::check`], as a user with all rights.
    pub(super) async fn check_commands(&self, setup: &str, commands: &str, reads: &str) {
        let in_transaction = format!("MULTI|PING|{commands}|PING|EXEC");
        let each = |form: fn(String) -> String| {
            // Lua can't pass on more arguments.
            let lines = commands.split('|').filter(|line| words_of(line).len() < 7000);
            Vec::from_iter(lines.map(|line| form(format!("return(redis.pcall({}))", literal(line)))))
                .join("|")
        };
        let in_scripts = each(|call| format!("EVAL {call} 0"));
        let in_functions = each(|call| {
            format!(
                "FUNCTION LOAD REPLACE #!lua\tname=a\nredis.register_function('f',function(){call}end)|FCALL f 0"
            )
        });
        let observed = "CONFIG SET notify-keyspace-events KEAmn|CLIENT TRACKING on";
        for way in [
            ("", commands),
            ("", &in_transaction),
            ("HELLO 3", commands),
            ("", &in_scripts),
            ("", &in_functions),
            (observed, commands),
        ] {
            self.check_one_way(setup, way, reads).await;
        }
    }

    /// The replies to `commands` and `reads` must be the plain server's, and the replica must equal the master.
    pub(super) async fn check_one_way(&self, setup: &str, (greeting, commands): (&str, &str), reads: &str) {
        self.clients().await.compare(&format!("FLUSHALL|{setup}")).await;
        let mut clients = self.clients().await;
        clients.send(greeting).await;
        clients.compare(commands).await;
        clients.compare(reads).await;
        self.assert_replicated(reads).await;
    }

    /// Asserts that the replica gets the master's data, and answers `reads` like the master.
    pub(super) async fn assert_replicated(&self, reads: &str) {
        let mut master = self.cluster.connect("master-1").await;
        let end = master_offset(&mut master).await;
        let replica = || self.cluster.connect("replica-1");
        eventually("a replica that has every write", SOON, || async {
            let offset = master_offset(&mut replica().await).await;
            ensure(offset >= end, offset)
        })
        .await;
        assert_equal(&mut master, &mut replica().await).await;
        let mut clients = Clients {
            proxied: RawClient::connect(self.cluster.port("replica-1")).await,
            plain: RawClient::connect(self.cluster.port("master-1")).await,
        };
        clients.compare(reads).await;
    }

    /// Returns how many bytes `commands` add to the stream.
    pub(super) async fn stream_bytes(&self, commands: &str) -> u64 {
        let mut master = self.cluster.connect("master-1").await;
        let start = master_offset(&mut master).await;
        self.clients().await.compare(commands).await;
        master_offset(&mut master).await - start
    }
}
