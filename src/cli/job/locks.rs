//! Builds the list of the locks under which `fencegate hold` runs a command, from the flags and the keys of `-f FILE`.
//! Each `--name` and `--lock-name` belongs to the `--lock` before it. Several names after one URL are several locks.

use super::setting::JobSetting;
use crate::hold::LockSpec;

#[derive(Debug, thiserror::Error)]
pub(super) enum MisplacedNameError {
    #[error("with several --lock, put each --name and --lock-name after its --lock")]
    BeforeLock,
    #[error("one lock has --lock-name twice; put each after its --lock or --name")]
    Twice,
}

pub(super) fn lock_specs(settings: &[JobSetting]) -> Result<Vec<LockSpec>, MisplacedNameError> {
    let mut all = Vec::from_iter(
        settings
            .iter()
            .filter(|one| one.key.is_lock_url() || is_name(one)),
    );
    if all.iter().filter(|one| one.key.is_lock_url()).count() == 1 {
        // The names of a single URL may also stand before it.
        all.sort_by_key(|one| is_name(one));
    }
    let mut locks: Vec<LockSpec> = Vec::new();
    for setting in all {
        let value = setting.text().to_owned();
        match locks.last_mut() {
            _ if setting.key.is_lock_url() => locks.push(LockSpec {
                url: value,
                is_in_arguments: setting.at.is_none(),
                name: None,
                lock_name: None,
            }),
            None => return Err(MisplacedNameError::BeforeLock),
            Some(last) if setting.is("name") && last.name.is_none() => last.name = Some(value),
            Some(last) if setting.is("name") => {
                let next = LockSpec {
                    name: Some(value),
                    lock_name: None,
                    ..last.clone()
                };
                locks.push(next);
            }
            Some(last) if last.lock_name.is_none() => last.lock_name = Some(value),
            Some(_) => return Err(MisplacedNameError::Twice),
        }
    }
    Ok(locks)
}

pub(super) fn is_name(setting: &JobSetting) -> bool {
    setting.is("name") || setting.is("lock_name")
}
