//! Logins for an etcd cluster.

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use etcd_client::Permission;

use super::{Etcd, Setup};
use crate::harness::programs::with_clients;

/// The password of `root`, and of the user `job`, who may use only the keys that begin with `job` or `locks/`.
pub const PASSWORD: &str = "pâss wörd:1";

impl Setup {
    /// Logins get JSON web tokens that last so long. Each change of a user or a role ends them all.
    pub fn jwt(self, keys: &tempfile::TempDir, ttl: &str) -> Setup {
        let script =
            "openssl ecparam -name prime256v1 -genkey -noout -out key && openssl ec -in key -pubout -out pub";
        let made = Command::new("sh")
            .args(["-c", with_clients(script)])
            .current_dir(keys)
            .output()
            .unwrap();
        assert!(made.status.success(), "{made:?}");
        let keys = keys.path().display();
        self.flag(&format!(
            "--auth-token=jwt,pub-key={keys}/pub,priv-key={keys}/key,sign-method=ES256,ttl={ttl}"
        ))
    }
}

impl Etcd {
    pub fn require_login(&mut self) {
        let control = self.control();
        for name in ["root", "job"] {
            let _may_exist = control.run(async |mut client| client.role_add(name).await);
            control.must(async |mut client| client.user_add(name, PASSWORD, None).await);
            control.must(async |mut client| client.user_grant_role(name, name).await);
        }
        for prefix in ["job", "locks/"] {
            let keys = Permission::read_write(prefix).with_prefix();
            control.must(async |mut client| client.role_grant_permission("job", keys.clone()).await);
        }
        control.must(async |client| client.auth_client().auth_enable().await);
        self.setup.user = Some(("root".to_owned(), PASSWORD.to_owned()));
    }

    /// Adds a role that nobody has.
    pub fn add_role(&self) {
        static ROLES: AtomicUsize = AtomicUsize::new(0);
        super::wait_for("a new role", || {
            let name = format!("other-{}", ROLES.fetch_add(1, Ordering::Relaxed));
            self.control()
                .run(async |mut client| client.role_add(name).await)
                .ok()
        });
    }
}
