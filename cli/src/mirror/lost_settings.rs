//! Names the users and parameters that a rejoin has discarded. This module is pure.

use redoubt_types::Setting;
use std::collections::BTreeMap;

/// Returns a warning for each of the `former` settings that differs from those `copied` from the source, which may be unknown.
pub(super) fn warnings(former: &[Setting], copied: Option<&[Setting]>) -> Vec<String> {
    let Some(copied) = copied else {
        // A later run can't name these settings, so this run does that even before it knows the source's.
        return former.iter().filter_map(without_source).collect();
    };
    let copied = BTreeMap::from_iter(copied.iter().map(|it| (&it.name, &it.value)));
    let describe = |own: &Setting| {
        let name = &own.name;
        Some(match (&own.value, copied.get(name)) {
            (own, Some(source)) if own == *source => return None,
            (None, None) if own.is_created => return None,
            (None, _) => format!(
                "this region had deleted {name}, but the source may still accept it. To repeat that, send ACL DELUSER to the source"
            ),
            (Some(_), None) => format!(
                "the source lacks this region's unmirrored {name}, so the servers here return to their earlier value. If a proxy has lost its --aside-dir, restart its server. {}",
                remedy(own)
            ),
            (Some(_), Some(None)) => format!("the source lacks {name}, so it is deleted here too"),
            (Some(_), Some(Some(_))) if name.is_user() => format!(
                "{name} now has the source's passwords and rights. If this region had revoked one, repeat that at the source"
            ),
            (Some(_), Some(Some(_))) => format!("{name} now has the source's value, which is different"),
        })
    };
    former.iter().filter_map(describe).collect()
}

fn without_source(own: &Setting) -> Option<String> {
    let name = &own.name;
    match &own.value {
        None => Some(format!(
            "this region had deleted {name}. If the source still has it, send ACL DELUSER there"
        )),
        Some(_) => Some(format!(
            "this region's change of {name} is undone if the source lacks it. {}",
            remedy(own)
        )),
    }
}

fn remedy(setting: &Setting) -> &'static str {
    match setting.name.is_user() {
        true => "If this region had revoked a password or a right, repeat that at the source",
        false => "To keep the change, send its CONFIG SET to the source",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::SettingName;

    fn user(rules: Option<&str>) -> Setting {
        Setting {
            name: SettingName::User(b"app".to_vec()),
            value: rules.map(Into::into),
            is_created: false,
        }
    }

    #[test]
    fn each_difference_of_a_user_gets_one_warning() {
        for (own, source, text) in [
            (Some("#new"), None, "If this region had revoked a password"),
            (Some("#new"), Some(Some("#old")), "If this region had revoked one"),
            (Some("#new"), Some(None), "deleted here too"),
            (None, Some(Some("#old")), "had deleted user app"),
            (None, None, "had deleted user app"),
        ] {
            let found = warnings(&[user(own)], Some(source.map(user).as_slice()));
            assert!(matches!(&found[..], [it] if it.contains(text)), "{found:?}");
            assert_eq!(warnings(&[user(own)], None).len(), 1);
            assert!(warnings(&[user(own)], Some(&[user(own)])).is_empty());
        }
    }
}
