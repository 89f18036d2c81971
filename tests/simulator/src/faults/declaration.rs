//! Injects an administrator's edits of the operators' declaration.

use super::Injection;

impl Injection {
    pub(super) async fn edit_declaration(&mut self) {
        let Some(instance) = self.journal.instance.get() else {
            return;
        };
        let hosts = instance.agents.len();
        match self.random.below(if hosts > 1 { 4 } else { 1 }) {
            0 | 1 => {
                self.begin("a new setting is declared");
                instance.edit(|declaration| declaration.version += 1);
            }
            2 => {
                let step = 1 + self.random.below(hosts - 1);
                self.begin("another host is declared for the master");
                instance.edit(|declaration| declaration.hosts.rotate_left(step));
            }
            _ => {
                self.begin("one cell less is declared");
                instance.edit(|declaration| declaration.cells_less += 1);
                self.last().await;
                instance.edit(|declaration| declaration.cells_less -= 1);
            }
        }
    }
}
