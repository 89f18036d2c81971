//! Implements `CLIENT TRACKING` in its default mode, for RESP3.

use super::{ClientId, Engine};
use crate::dataset::Changes;
use crate::wire::{OK, Outcome, Reply, is};
use bytes::Bytes;

impl Engine {
    pub(super) fn track(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        let client = self.client(id);
        match &args[2..] {
            [mode] if is(mode, "on") && client.is_resp3 => drop(client.tracked.get_or_insert_default()),
            [mode] if is(mode, "off") => client.tracked = None,
            _ => return Err("ERR the model tracks keys only under RESP3, and without options".to_owned()),
        }
        Ok(OK)
    }

    /// Tells each caching client which of its keys have changed. Like Redis, it ignores the keys' databases.
    pub(super) fn invalidate(&mut self, changes: &Changes) {
        let mut commands = changes.effects.iter().map(|(_, args)| &args[0]);
        let is_flush = commands.any(|name| is(name, "flushdb") || is(name, "flushall"));
        let mut pushes = Vec::new();
        for (id, client) in &mut self.clients {
            let Some(tracked) = &mut client.tracked else {
                continue;
            };
            if is_flush {
                tracked.clear();
                pushes.push((*id, Reply::Null));
            }
            let cached = changes.touched.iter().filter_map(|(_, key)| tracked.take(key));
            pushes.extend(cached.map(|key| (*id, Reply::bulks([key]))));
        }
        for (id, keys) in pushes {
            self.reply(id, Reply::Push(vec![Reply::text("invalidate"), keys]));
        }
    }
}
