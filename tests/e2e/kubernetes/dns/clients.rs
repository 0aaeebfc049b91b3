//! Debian's nginx and `HAProxy` as clients of the node's server. They run in the node's network.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::wait::always;
use muster_tests::{LabHost, eventually};

use super::world::MANY;
use crate::kubectl::until_shown;

/// F5 of the workloads: nginx ended with `host not found in resolver` on the line that the charts of Loki and Mimir have.
pub(super) fn nginx_resolves_through_kube_dns(host: &LabHost) -> Result<()> {
    let dir = host.dir().join("nginx");
    fs::create_dir(&dir)?;
    let config = "daemon off; master_process off; pid pid; error_log stderr; events {}
        http {
            access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t;
            scgi_temp_path t;
            resolver kube-dns.kube-system.svc.cluster.local;
            server { listen 127.0.0.1:8001; location / { proxy_pass http://$arg_name:8002; } }
            server { listen 127.0.0.2:8002; return 200 'reached $host'; }
        }";
    fs::write(dir.join("nginx.conf"), config)?;
    // Like that of a pod. nginx asks the C library for the name of its resolver.
    fs::write(dir.join("resolv.conf"), "nameserver 169.254.20.10\n")?;
    let script = "mount --bind resolv.conf /etc/resolv.conf && exec nginx -e stderr -p \"$PWD\" -c nginx.conf";
    let mut nginx = host.client("unshare");
    nginx.args(["--mount", "sh", "-c", script]).current_dir(&dir);
    let _nginx = host.spawn(nginx, "nginx")?;
    let name = "127-0-0-2.default.pod.cluster.local";
    let url = format!("http://127.0.0.1:8001/?name={name}");
    until_shown(&format!("reached {name}"), || {
        output_of(host.client("curl").args(["-sS", "--noproxy", "*", &url]))
    })
}

/// F6 of the workloads: `HAProxy` had at most half of the endpoints, and they went up and down.
pub(super) fn haproxy_keeps_every_endpoint(host: &LabHost) -> Result<()> {
    let file = host.dir().join("haproxy.cfg");
    let config = format!(
        "global\n nbthread 1\n maxconn 16\n\
         defaults\n mode http\n timeout connect 5s\n timeout client 5s\n timeout server 5s\n\
         resolvers cluster\n nameserver own 169.254.20.10:53\n accepted_payload_size 8192\n timeout resolve 200ms\n\
         frontend count\n bind 127.0.0.1:8003\n\
          http-request return status 200 content-type text/plain lf-string \"up=%[nbsrv(many)];\"\n\
         backend many\n\
          server-template pod {} _http._tcp.many.default.svc.cluster.local resolvers cluster init-addr none\n",
        2 * MANY
    );
    fs::write(&file, config)?;
    let mut haproxy = host.client("haproxy");
    haproxy.args(["-db", "-f"]).arg(file);
    let haproxy = host.spawn(haproxy, "haproxy")?;
    let has_all = || {
        let mut curl = host.client("curl");
        let count = output_of(curl.args(["-sS", "--noproxy", "*", "http://127.0.0.1:8003"]))?;
        ensure!(count.out == format!("up={MANY};"), "{count:?}");
        Ok(())
    };
    eventually("every endpoint in HAProxy", has_all)?;
    let start = fs::read_to_string(haproxy.log())?.len();
    always("every endpoint in HAProxy", Duration::from_secs(3), || {
        has_all().map_err(|error| error.to_string())
    })?;
    let log = fs::read_to_string(haproxy.log())?;
    ensure!(!log[start..].contains("DOWN"), "{log}");
    Ok(())
}
