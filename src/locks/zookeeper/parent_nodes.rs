//! Creates the ZooKeeper node under which a lock's or a barrier's queue lives, and its missing parents. Their ACL is
//! derived from the nearest existing parent, so that clients with other logins can use the same lock.

use futures_util::future::join_all;
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Error, Permission};

/// Creates the missing nodes of `path` as containers, as Curator does. ZooKeeper removes a container when it is empty.
pub(super) async fn create_containers(client: &Client, path: &str, has_login: bool) -> Result<(), Error> {
    let (missing, acl) = plan(client, path, has_login).await?;
    let options = CreateMode::Container.with_acls(Acls::new(&acl));
    for made in join_all(missing.iter().map(|path| client.create(path, b"", &options))).await {
        match made {
            // Another client was faster, or ZooKeeper has just removed a parent. The caller tries again.
            Ok(_) | Err(Error::NodeExists | Error::NoNode) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Creates a persistent node, unless it exists.
pub(super) async fn create_persistent(client: &Client, path: &str, has_login: bool) -> Result<(), Error> {
    let (_, acl) = plan(client, path, has_login).await?;
    let options = CreateMode::Persistent.with_acls(Acls::new(&acl));
    match client.create(path, b"", &options).await {
        Ok(_) | Err(Error::NodeExists) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the missing nodes of `path` from the top down, and the ACL for them.
async fn plan<'a>(
    client: &Client,
    path: &'a str,
    has_login: bool,
) -> Result<(Vec<&'a str>, Vec<Acl>), Error> {
    let parents = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]);
    let mut nodes: Vec<&str> = parents.chain([path]).collect();
    let found = join_all(nodes.iter().map(|node| client.get_acl(node))).await;
    let nearest = found.iter().rposition(|acl| !matches!(acl, Err(Error::NoNode)));
    let nearest = nearest.ok_or(Error::NoNode)?;
    let above = match &found[nearest] {
        Ok((acl, _)) if has_login => &acl[..],
        Ok(_) | Err(Error::NoAuth) => &[],
        Err(error) => return Err(error.clone()),
    };
    Ok((nodes.split_off(nearest + 1), inherited_acl(above)))
}

/// The ACL for a new node. Users that may create nodes in the parent get all permissions, and everybody may read. If
/// those users are unknown, everybody gets all permissions. The users can be unknown because ZooKeeper hides an ACL's
/// digests from a client that may not change the ACL.
fn inherited_acl(above: &[Acl]) -> Vec<Acl> {
    let makers = above
        .iter()
        .filter(|acl| acl.permission().has(Permission::CREATE));
    let mut acl: Vec<Acl> = makers
        .map(|acl| Acl::new(Permission::ALL, acl.auth_id().clone()))
        .collect();
    let is_hidden = |acl: &Acl| acl.scheme() == "digest" && acl.id().ends_with(":x");
    if acl.is_empty() || acl.iter().any(|acl| acl.scheme() == "world" || is_hidden(acl)) {
        return vec![Acl::new(Permission::ALL, AuthId::anyone())];
    }
    acl.push(Acl::new(Permission::READ, AuthId::anyone()));
    acl
}
