//! Whether one copy of a journal could stand in for a voter that stops.

use super::node::Node;

impl Node {
    /// Checks that this copy votes, and holds all that was acknowledged before the call.
    ///
    /// # Errors
    /// The reason, for people.
    pub(crate) async fn check_caught_up(&self) -> Result<(), String> {
        if self.raft().is_err() {
            return Err(
                "this node belongs to no cluster: a new cluster needs `redoubt bootstrap`, \
                        and an existing one `redoubt member add` or `redoubt member replace`"
                    .to_owned(),
            );
        }
        let confirmed = self.confirm().await;
        confirmed.map_err(|why| format!("this node has no leader, or has not caught up: {why}"))?;
        match self.role() {
            "leader" | "follower" => Ok(()),
            role => Err(format!("this node is a {role}")),
        }
    }

    /// Whether this node leads, or a leader has reached it lately. Its own calls prove nothing: the leader may have its former address.
    pub(crate) fn hears_leader(&self) -> bool {
        self.role() == "leader" || self.addresses.book().is_led_since(self.env().now())
    }
}
