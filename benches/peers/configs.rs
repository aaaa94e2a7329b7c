//! The configuration of each proxy. No proxy logs requests, and each keeps its connections open. Each HTTP
//! proxy adds `X-Forwarded-For`, and streams the bodies unless it reads an id in them.
//!
//! The hand-written fences do less than fencegate. They keep their marks in memory only, they don't wait for
//! older writes, and they are only correct with one thread. haproxy's tokens end at 2^32, and Lua's at 2^53.

use std::path::Path;

use crate::options::Candidate;
use crate::process::free_port;
use crate::proxy::Setup;

pub fn fencegate(setup: Setup, port: u16, folder: &Path) -> String {
    let (backend, admin) = (setup.backend, free_port());
    let store = setup.store.unwrap_or(folder).display();
    let rules = if setup.id_in_json { JSON_RULES } else { HTTP_RULES };
    let listener = setup.listener.unwrap_or(rules);
    let scheme = if listener.contains("protocol:") {
        "tcp"
    } else {
        "http"
    };
    let tls = if_tls(setup, |cert| {
        format!("tls: {{ cert_file: '{cert}', key_file: '{cert}.key' }}")
    });
    let limit = only_if(setup.many_clients, ", max_connections: 6000");
    format!(
        "version: 2
store: {{ kind: file, path: '{store}/data' }}
admin: {{ bind: '127.0.0.1:{admin}' }}
listeners:
  - name: l
    bind: '127.0.0.1:{port}'
    upstream: {{ url: '{scheme}://127.0.0.1:{backend}', settle_after: 5s{limit} }}
    {tls}
{listener}"
    )
}

/// Lets the listener or its rules observe, if the build's name asks for that.
pub fn with_mode(build: &Candidate, config: String) -> String {
    if build.name.ends_with("-observing") {
        config.replace("    rules:", "    mode: observe\n    rules:")
    } else if build.name.ends_with("-observing-rules") {
        config.replace(", token: {", ", mode: observe, token: {")
    } else {
        config
    }
}

pub const HTTP_RULES: &str = "    rules:
      - { name: r, match: { path: '/{name}' }, resource: '{name}', token: { header: Fencing-Token } }
";

const JSON_RULES: &str = "    rules:
      - name: r
        match: { path: /object }
        captures: { id: { json: '$.id', type: int } }
        resource: 'order/{id}'
        token: { header: Fencing-Token }
";

/// Plain haproxy has its default buffers. `haproxy-splice` is the configuration for large bodies.
pub fn haproxy(setup: Setup, port: u16, candidate: &Candidate) -> String {
    let Setup { backend, cores, .. } = setup;
    let tls = if_tls(setup, |cert| format!("ssl crt '{cert}' alpn h2,http/1.1"));
    let http = only_if(
        setup.listener.is_none(),
        "mode http\n  option forwardfor\n  http-reuse always",
    );
    let splice = only_if(candidate.name == "haproxy-splice", HAPROXY_SPLICE);
    let json = only_if(setup.id_in_json, HAPROXY_JSON);
    let key = if setup.id_in_json { "var(txn.id)" } else { "path" };
    let fence = only_if(candidate.fences(), HAPROXY_FENCE).replace("KEY", key);
    let clients = if setup.many_clients { 6000 } else { 1000 };
    format!(
        "global
  nbthread {cores}
  maxconn {clients}
  tune.pipesize 524288
listen l
  bind 127.0.0.1:{port} {tls}
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  {http}
  {splice}
  {json}
  {fence}
  server s 127.0.0.1:{backend}
"
    )
}

/// With `splice-auto` alone, haproxy only splices the streams that it considers fast.
const HAPROXY_SPLICE: &str = "
  option splice-auto
  option splice-request
  option splice-response";

/// `json_query` stops at the first match. fencegate reads the whole body, because the key could come again.
const HAPROXY_JSON: &str = "
  option http-buffer-request
  http-request set-var(txn.id) req.body,json_query('$.id','int')
  http-request deny deny_status 400 unless { var(txn.id) -m found }";

const HAPROXY_FENCE: &str = "
  stick-table type string len 128 size 1m store gpt0
  http-request allow if METH_GET
  http-request set-var(txn.token) req.hdr_val(fencing-token)
  http-request deny deny_status 400 unless { var(txn.token) -m found }
  http-request track-sc0 KEY
  http-request return status 412 if { sc_get_gpt0(0),sub(txn.token) gt 0 }
  http-request sc-set-gpt0(0) var(txn.token)";

/// nginx runs as one process, so that the clock of this process counts all its work.
pub fn nginx(setup: Setup, port: u16, candidate: &Candidate, folder: &Path) -> String {
    let (backend, folder) = (setup.backend, folder.display());
    let http2 = only_if(setup.http2, "http2");
    let tls = if_tls(setup, |cert| {
        format!("ssl; ssl_protocols TLSv1.3; ssl_certificate '{cert}'; ssl_certificate_key '{cert}.key'")
    });
    let buffers = only_if(
        setup.large_bodies,
        "client_body_buffer_size 512k; proxy_buffer_size 512k; proxy_buffers 4 512k;",
    );
    let [modules, fence] = [NGINX_MODULES, NGINX_FENCE].map(|text| only_if(candidate.fences(), text));
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path '{folder}/{kind}';"))
        .concat();
    format!(
        "{modules}
daemon off;
master_process off;
pid '{folder}/pid';
events {{ worker_connections 2000; }}
http {{
  access_log off;
  keepalive_requests 1000000000;
  client_max_body_size 0;
  {paths}
  {buffers}
  {fence}
  upstream backend {{ server 127.0.0.1:{backend}; keepalive 512; keepalive_requests 1000000000; }}
  server {{
    listen 127.0.0.1:{port} {http2} {tls};
    location / {{
      proxy_pass http://backend;
      proxy_http_version 1.1;
      proxy_set_header Connection '';
      proxy_set_header X-Forwarded-For $remote_addr;
      proxy_request_buffering off;
      proxy_max_temp_file_size 0;
    }}
  }}
}}"
    )
}

const NGINX_MODULES: &str = "
load_module /usr/lib/nginx/modules/ndk_http_module.so;
load_module /usr/lib/nginx/modules/ngx_http_lua_module.so;";

const NGINX_FENCE: &str = "
  lua_shared_dict marks 16m;
  access_by_lua_block {
    if ngx.req.get_method() == 'GET' then return end
    local name, token = ngx.var.uri, tonumber(ngx.var.http_fencing_token)
    if not token then return ngx.exit(400) end
    local mark = ngx.shared.marks:get(name) or 0
    if token < mark then return ngx.exit(412) end
    if token > mark then ngx.shared.marks:set(name, token) end
  }";

/// Request IDs and statistics are off, because they cost time and the cases don't need them.
pub fn envoy(setup: Setup, port: u16, candidate: &Candidate) -> String {
    let backend = setup.backend;
    let tls = if_tls(setup, |cert| ENVOY_TLS.replace("CERT", cert));
    let fence = only_if(candidate.fences(), ENVOY_FENCE);
    format!(
        "stats_config: {{ stats_matcher: {{ reject_all: true }} }}
static_resources:
  clusters:
  - name: backend
    load_assignment:
      cluster_name: backend
      endpoints:
      - lb_endpoints:
        - endpoint: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: {backend} }} }} }}
  listeners:
  - address: {{ socket_address: {{ address: 127.0.0.1, port_value: {port} }} }}
    filter_chains:
    - filters:
      - name: http
        typed_config:
          '@type': type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: l
          generate_request_id: false
          use_remote_address: true
          route_config:
            virtual_hosts:
            - {{ name: all, domains: ['*'], routes: [{{ match: {{ prefix: / }}, route: {{ cluster: backend }} }}] }}
          http_filters:{fence}
          - name: router
            typed_config:
              '@type': type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
              dynamic_stats: false
              suppress_envoy_headers: true{tls}
"
    )
}

const ENVOY_TLS: &str = "
      transport_socket:
        name: tls
        typed_config:
          '@type': type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
          common_tls_context:
            alpn_protocols: [h2, http/1.1]
            tls_certificates:
            - { certificate_chain: { filename: 'CERT' }, private_key: { filename: 'CERT.key' } }";

const ENVOY_FENCE: &str = "
          - name: fence
            typed_config:
              '@type': type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
              default_source_code:
                inline_string: |
                  local marks = {}
                  function envoy_on_request(request)
                    local headers = request:headers()
                    if headers:get(':method') == 'GET' then return end
                    local name, token = headers:get(':path'), tonumber(headers:get('fencing-token') or '')
                    if not token then return request:respond({ [':status'] = '400' }, '') end
                    if token < (marks[name] or 0) then return request:respond({ [':status'] = '412' }, '') end
                    marks[name] = token
                  end";

/// pgbouncer usually runs in session mode. It checks no passwords, because hashing them would count as its cost.
pub fn pgbouncer(setup: Setup, port: u16) -> String {
    let backend = setup.backend;
    let pooling = only_if(
        setup.many_clients,
        "pool_mode = transaction\nmax_client_conn = 6000",
    );
    format!(
        "[databases]
postgres = host=127.0.0.1 port={backend} user=me password={PASSWORD}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pkt_buf = 16384
ignore_startup_parameters = options
{pooling}
"
    )
}

/// The password of the users in all backends.
pub const PASSWORD: &str = "secret";

fn only_if(condition: bool, text: &str) -> &str {
    if condition { text } else { "" }
}

/// `text` gets the path of the certificate.
fn if_tls(setup: Setup, text: impl Fn(&str) -> String) -> String {
    setup.tls.map_or_else(String::new, |folder| {
        text(&format!("{}/cert.pem", folder.display()))
    })
}
