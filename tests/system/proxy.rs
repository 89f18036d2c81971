//! Tests the proxy between real clients and real servers.

mod adopt;
mod bad_input;
mod barrier;
pub(crate) mod caches;
mod client_list;
mod compare;
mod drain;
mod foreign_servers;
mod greetings;
mod large_writes;
mod log_lines;
mod memory;
mod pools;
mod real_clients;
mod redis_crate;
mod refused_multi;
mod same_as_master;
mod same_as_redis;
mod same_as_replica;
mod server_limits;
mod unix_socket_and_proxy_protocol;
mod versions;
