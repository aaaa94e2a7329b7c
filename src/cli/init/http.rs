//! A bucket of S3, or a folder of WebDAV or of another HTTP store. A URL without a path gets a fence for each.

use std::io;

use bytes::Bytes;
use hyper::Response;
use serde_json::json;

use super::draft::{Draft, Part, authority, check_store, shell, source_for_store, yaml};
use crate::cli::stores::aws::Keys;
use crate::cli::stores::http::{Head, Login, field, is_of_s3, s3_code, target};
use crate::hold::GateUrl;

/// The URLs have the same server. A job has one address for all its buckets, so these share a listener.
pub(super) async fn add(draft: &mut Draft, urls: &[GateUrl]) -> io::Result<()> {
    let (mut buckets, mut of_s3) = (Vec::new(), None);
    let gate = &source_for_store(&urls[0]).await?;
    for url in urls {
        let login = url.login();
        let (path, folder) = (login.place.clone(), target(&login.place) + "/");
        check_store(url, &folder).await?;
        // A file that doesn't exist has a short answer, and in S3 one that nothing else has.
        let missing = target(&format!("{path}/fencegate-init"));
        let first = ask(url, &Login::Anonymous, "GET", &missing).await?;
        let own = Login::after(&first, login.user.as_deref(), login.password).unwrap_or(Login::Anonymous);
        let server = field(&first, "server").unwrap_or_default();
        if !is_of_s3(&first) {
            let is_dav = field(&ask(url, &own, "OPTIONS", &folder).await?, "dav").is_some();
            let mut part = files(draft, url, is_dav, server, gate);
            if is_dav && ask(url, &own, "PROPFIND", &folder).await?.status() == 404 {
                part.found += ". That folder doesn't exist yet";
            }
            draft.parts.push(part);
            continue;
        }
        let answer = ask(url, &own, "GET", &missing).await?;
        if let Some(code) =
            s3_code(&answer).filter(|code| !matches!(*code, "NoSuchKey" | "AccessDenied") && !path.is_empty())
        {
            return Err(io::Error::other(format!(
                "the store answers {code} for {path}; check the bucket's name, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION"
            )));
        }
        buckets.push(path);
        of_s3 = Some((own, server.starts_with("MinIO")));
    }
    let part = of_s3.map(|(login, is_minio)| s3(draft, &urls[0], &buckets, &login, is_minio, gate));
    draft.parts.extend(part);
    Ok(())
}

async fn ask(url: &GateUrl, login: &Login, method: &str, target: &str) -> io::Result<Response<Bytes>> {
    let head = Head {
        method,
        host: url.host(),
        target,
        fields: if method == "PROPFIND" {
            &[("depth", "0")]
        } else {
            &[]
        },
    };
    login.ask(url.connect().await?, head, b"").await
}

fn s3(draft: &mut Draft, url: &GateUrl, paths: &[String], login: &Login, is_minio: bool, gate: &str) -> Part {
    let name = draft.unique("s3");
    let mut lines = vec![
        "s3: {}".into(),
        "upstream:".into(),
        format!("  url: {}", yaml(&url.with_parts("", ""))),
    ];
    lines.extend(authority(url).map(|key| format!("  {key}")));
    let lock_down = match login {
        Login::S3(keys) if !paths[0].is_empty() => {
            let mut keys_of_s3 = format!("region: {}, host: {}", yaml(&keys.region), yaml(url.host()));
            let mut files = Vec::new();
            for (key, secret) in keys.secrets() {
                let (in_yaml, in_shell) = draft.secret(&format!("{name}-{}", key.replace('_', "-")), secret);
                keys_of_s3 += &format!(", {key}_file: {in_yaml}");
                files.push(in_shell);
            }
            lines.extend(["  credentials:".into(), format!("    s3: {{ {keys_of_s3} }}")]);
            lines.extend(draft.allow());
            let temporary = if files.len() > 2 {
                "\nThe job's keys are temporary. With the gate's own, remove session_token_file from the configuration."
            } else {
                ""
            };
            with_own_user(paths, keys, &files, is_minio)
                + "\nIf the job reads other buckets, let the gate's user read them too."
                + temporary
        }
        _ => {
            firewall(draft, url, gate)
                + "\nWith a bucket in the URL and the job's keys in the environment, init gives a lock-down that spares other users."
        }
    };
    lines.push("rules:".into());
    for path in paths {
        let pattern = if path.is_empty() { "{bucket}" } else { path };
        lines.push(format!(
            "  - {{ name: {}, match: {{ path: {} }}, resource: {}, {TOKEN} }}",
            draft.unique("job"),
            yaml(&format!("/{pattern}/{{*key}}")),
            draft.resource(&format!("{name}/{pattern}"))
        ));
    }
    let store = |path: &String| url.with_parts("", if path.is_empty() { "BUCKET" } else { path });
    let bind = draft.listener(&name, 8080, &lines);
    Part {
        found: format!(
            "S3{} at {}, with {}",
            if is_minio { " (MinIO)" } else { "" },
            url.address(),
            place("bucket", &paths.join(" and the bucket "))
        ),
        via: format!("{}=http://{bind}", draft.unique("AWS_ENDPOINT_URL")),
        stores: paths.iter().map(store).collect(),
        lock_down,
    }
}

/// The gate gets a user of its own, and the job's user loses the right to write. `files` have the gate's keys.
fn with_own_user(paths: &[String], keys: &Keys, files: &[String], is_minio: bool) -> String {
    let policy = |effect: &str, actions: &str| {
        let actions: Vec<String> = actions.split(' ').map(|action| format!("s3:{action}")).collect();
        let resources = paths.iter().flat_map(|path| {
            let bucket = path.split('/').next().unwrap_or_default();
            // The job may read the rest of its bucket through the gate.
            let objects = if effect == "Allow" { bucket } else { path };
            [
                format!("arn:aws:s3:::{bucket}"),
                format!("arn:aws:s3:::{objects}/*"),
            ]
        });
        let resources: std::collections::BTreeSet<String> = resources.collect();
        shell(&json!({ "Version": "2012-10-17", "Statement": [{ "Effect": effect, "Action": actions, "Resource": resources }] }).to_string())
    };
    let (allow, deny) = (
        policy("Allow", OF_GATE),
        policy(
            "Deny",
            &[NOT_OF_JOB, if is_minio { " ForceDeleteBucket" } else { "" }].concat(),
        ),
    );
    let user = format!("fencegate-{}", &crate::locks::random_id()[..8]);
    let (access, secret, job) = (&files[0], &files[1], shell(keys.secrets()[0].1));
    match is_minio {
        true => format!(
            "MinIO: the gate has the job's keys so far. Give it a user, and take writes away from the job's, which must not be the root user. \
             On this host, after `mc alias set store URL` with the administrator's keys:\n    \
             echo {allow} | mc admin policy create store {user} /dev/stdin\n    \
             echo {deny} | mc admin policy create store {user}-job /dev/stdin\n    \
             KEY=$(openssl rand -hex 20) && printf '%s\\n' {user} $KEY | mc admin user add store && mc admin policy attach store {user} --user {user} && echo {user} > {access} && echo $KEY > {secret} && sleep 3\n    \
             mc admin policy attach store {user}-job --user {job}"
        ),
        false => format!(
            "S3: the gate has the job's keys so far. Create a user with this policy, and put its keys into {access} and {secret}:\n    {allow}\n\
             Then add this policy to the job's user:\n    {deny}"
        ),
    }
}

fn files(draft: &mut Draft, url: &GateUrl, is_dav: bool, server: &str, gate: &str) -> Part {
    let (login, name) = (url.login(), draft.unique("files"));
    let (path, user) = (login.place, login.user.unwrap_or_default());
    // No read shows whether the store ignores case.
    let (pattern, fold) = if path.is_empty() {
        ("{folder}", ", fold_case: true")
    } else {
        (&*path, "")
    };
    let (below, resource) = (
        yaml(&format!("/{pattern}/{{*rest}}")),
        draft.resource(&format!("{name}/{pattern}")),
    );
    let fence = format!("resource: {resource}, {TOKEN}");
    let mut lines = vec![
        "upstream:".into(),
        format!("  url: {}", yaml(&url.with_parts("", ""))),
        "  commit_point: first_byte   # a store may keep half an upload. Without this line, verify finds out"
            .into(),
        "rules:".into(),
        format!("  - {{ name: move, match: {{ path: {below}, methods: [MOVE, COPY] }}{fold},"),
        format!("      fences: [{{ {fence} }}, {{ {fence}, path_from: {{ header: Destination }} }}] }}"),
        format!("  - {{ name: job, match: {{ path: {below} }}, {fence}{fold} }}"),
        // Clients make sure that the folder exists.
        format!(
            "  - {{ name: folder, match: {{ path: {}, methods: [MKCOL] }}, {fence}{fold} }}",
            yaml(&format!("/{pattern}"))
        ),
    ];
    lines.splice(2..2, authority(url).map(|key| format!("  {key}")));
    let bind = draft.listener(&name, 8080, &lines);
    let (folder, one_host) = (
        format!("/{path}/").replace("//", "/"),
        draft.warning_of_one_host(),
    );
    Part {
        found: format!(
            "{} at {}, with {}",
            if is_dav { "WebDAV" } else { "an HTTP store" },
            url.address(),
            place("folder", &path)
        ),
        via: format!("{}={}", draft.unique("STORE_URL"), url.for_listener(bind, &user)),
        stores: vec![url.with_parts(&user, if path.is_empty() { "FOLDER" } else { &path })],
        lock_down: match server.split('/').next() {
            Some("nginx") => format!(
                "nginx: add this to the location for {folder}, and reload:\n    limit_except GET OPTIONS PROPFIND {{ allow {gate}; deny all; }}{one_host}"
            ),
            Some("Apache") => format!(
                "Apache: add this after all other <Location> sections, and reload:\n    <Location \"{folder}\">\n    AuthMerging And\n    \
                 Require method GET OPTIONS PROPFIND\n    Require ip {gate}\n    </Location>{one_host}"
            ),
            _ => firewall(draft, url, gate),
        },
    }
}

fn firewall(draft: &Draft, url: &GateUrl, gate: &str) -> String {
    let (address, family) = (url.address(), if gate.contains(':') { "ip6" } else { "ip" });
    let port = address.rsplit(':').next().unwrap_or_default();
    format!(
        "{address}: on the store's host, shut out all but the gate, also readers and other applications. Keep the table in /etc/nftables.conf:\n    \
         nft 'table inet fencegate {{ chain input {{ type filter hook input priority -1; tcp dport {port} {family} saddr {gate} accept; tcp dport {port} reject with tcp reset; }}; }}'{}",
        draft.warning_of_one_host()
    )
}

fn place(kind: &str, path: &str) -> String {
    match path {
        "" => format!(
            "a fence for each {kind}. Put the job's in place of {} below",
            kind.to_uppercase()
        ),
        path => format!("the {kind} {path}"),
    }
}

const TOKEN: &str = "token: { header: Fencing-Token }";
/// rclone and others create their bucket before each write, and stop if that is forbidden.
const OF_GATE: &str = "Get* List* PutObject PutObjectTagging DeleteObject* AbortMultipartUpload CreateBucket";
const NOT_OF_JOB: &str = "PutObject DeleteObject DeleteObjectVersion AbortMultipartUpload PutObjectTagging DeleteObjectTagging \
    PutBucketPolicy PutLifecycleConfiguration DeleteBucket";
