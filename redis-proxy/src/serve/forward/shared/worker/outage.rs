//! Drops the waiting request of a shared connection's client, if that client closes during an [outage](crate::session::outage).

use super::clients::ClientTable;
use crate::serve::accept::abandoned::InputWatch;
use crate::serve::forward::shared::pipeline::ClientKey;
use redoubt_env::simulation;
use std::task::Context;

impl ClientTable {
    /// Begins or ends an outage. Returns whether it has done so.
    pub(super) fn follow_outage(&mut self, is_on: bool) -> bool {
        if is_on == self.outage.is_some() {
            return false;
        }
        self.outage = is_on.then(|| self.session.pause.possible_writes());
        for slot in Vec::from_iter(self.clients.iter().map(|(_, client)| client.slot)) {
            // The input is read once more after the outage, because the client may have closed just before its end.
            self.drop_if_abandoned(slot);
            if let Some(client) = self.clients.get_mut(slot.key) {
                client.input_watch.take_if(|_| !is_on);
                client.waker.wake_by_ref();
            }
        }
        true
    }

    /// Drops a client whose input has ended behind a request that the server has not got.
    pub(super) fn drop_if_abandoned(&mut self, slot: ClientKey) {
        let Some(client) = self
            .clients
            .get_mut(slot.key)
            .filter(|c| c.slot == slot && !self.draining)
        else {
            return;
        };
        let new_watch = || Box::new(InputWatch::new(self.common.keeper.as_deref()));
        let (watch, arrival) = (
            client.input_watch.get_or_insert_with(new_watch),
            &mut client.arrival,
        );
        let (cx, known) = (&mut Context::from_waker(&client.waker), arrival.input.len());
        let has_ended = watch
            .poll_end(cx, &mut arrival.conn, &mut arrival.input)
            .is_ready();
        if arrival.input.len() > known {
            client.on_input(&self.common.env);
            client.last_read_at = client.last_read_at.map(|_| self.common.env.now());
        }
        if has_ended && client.has_waiting_request() {
            simulation::reached("a request that was abandoned during an outage is dropped");
            self.drop_client(slot);
        }
    }
}
