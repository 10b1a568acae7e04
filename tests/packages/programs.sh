# The checks and probes that come with pmxcfs share, against the real programs, with files that are edited in the mount.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh
three_hosts bind9 bind9-dnsutils certbot curl dnsmasq haproxy keepalived nginx openvpn pebble postfix python3 unbound

save() { on n1 "mkdir -p /etc/pve/${1%/*} && printf '$2\n' >/etc/pve/$1"; }
# share COMMAND: one host is enough to see what a program does
share() { check "it is shared" n2 "$1"; }
resolves() { echo "dig +short +tries=1 +norecurse -p $1 @127.0.0.1 $2 | grep -x $3"; }

log "HAProxy"
frontend() { save haproxy/site.cfg "frontend site\n  $1\n  http-request return status 200 content-type text/plain string $2"; }
frontend 'bind :8081' one
on n2 'systemd-run --quiet python3 -m http.server 8099 --directory /var/empty'
share 'echo "EXTRAOPTS=\"-S /run/haproxy-master.sock -f /etc/haproxy/cluster\"" >>/etc/default/haproxy &&
    pmxcfs share haproxy /etc/haproxy/cluster'
check "it serves the files" n2 'curl -s 127.0.0.1:8081 | grep -x one'
frontend 'bnid :8081' typo
has_failed haproxy "the check failed.*bnid"
frontend 'bind :8099' busy
has_failed haproxy "HAProxy has not taken the files"
check "it serves the old site, also after a restart" n2 \
    'curl -s 127.0.0.1:8081 | grep -x one && systemctl restart haproxy && curl -s 127.0.0.1:8081 | grep -x one'
run=$(on n2 'systemctl show --value --property InvocationID haproxy')
frontend 'bind :8081' two
rolled_out haproxy
check "it serves the new one" n2 'curl -s 127.0.0.1:8081 | grep -x two && journalctl -u pmxcfs-watch@haproxy | grep "runs with"'
check "a reload was enough" n2 "systemctl show --value --property InvocationID haproxy | grep -x $run"

log "unbound"
record() { save unbound/hosts.conf "server:\n $1: \"host.example. A $2\""; }
on n1 'pmxcfs access set unbound unbound 0640'
record local-data 192.0.2.1
share 'echo "include-toplevel: /etc/unbound/cluster/*.conf" >/etc/unbound/unbound.conf.d/cluster.conf &&
    pmxcfs share unbound /etc/unbound/cluster'
record local-dta 192.0.2.2
has_failed unbound "unknown keyword .local-dta"
check "the name still resolves" n2 "$(resolves 5301 host.example 192.0.2.1)"
on n1 'pmxcfs access set unbound root 0600'
record local-data 192.0.2.2
has_failed unbound "the check failed.*Permission denied"
on n1 'pmxcfs access set unbound unbound 0640'
await 60 "the right rule begins a new rollout" n2 "$(resolves 5301 host.example 192.0.2.2)"
rolled_out unbound
save unbound/listen.conf 'server:\n interface: 192.0.2.77'
has_failed unbound "unbound.service failed"
check "a wrong address is taken back" n2 "systemctl restart unbound && $(resolves 5301 host.example 192.0.2.2)"

log "BIND"
zone() { save named/zone "\$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A $1"; }
on n1 'pmxcfs access set named bind 0640'
zone 192.0.2.1
save named/zones.conf 'zone example { type primary; file "/etc/bind/cluster/zone"; };'
share "echo 'include \"/etc/bind/cluster/zones.conf\";' >/etc/bind/named.conf.local &&
    pmxcfs share named /etc/bind/cluster --probe 'dig +short +norecurse @127.0.0.1 ns.example | grep ^192'"
zone 192.0.2
has_failed named "bad dotted quad"
zone 198.51.100.1
has_failed named "the probe failed"
check "the zone that was put back is served" n2 "$(resolves 53 ns.example 192.0.2.1)"
zone 192.0.2.2
rolled_out named
check "the correction is served" n2 "$(resolves 53 ns.example 192.0.2.2)"
save named/zones.conf 'zone example { type primary; file "/etc/bind/cluster/zone"; dnssec-policy default; inline-signing yes; };'
has_failed named "BIND cannot sign example.*/etc/pve/named/zone"
save named/zones.conf 'zone example { type primary; file "/etc/bind/cluster/zone"; allow-update { localhost; }; };'
has_failed named "BIND would not reload example"

log "dnsmasq"
share 'groupadd --system --force dnsmasq && pmxcfs access set dnsmasq dnsmasq 0640 &&
    printf "group=dnsmasq\nconf-dir=/etc/dnsmasq.d/cluster,*.conf\naddn-hosts=/etc/dnsmasq.d/cluster/hosts\n" >/etc/dnsmasq.d/cluster.conf &&
    pmxcfs share dnsmasq /etc/dnsmasq.d/cluster'
save dnsmasq/hosts.conf 'host-record=printer.test,192.0.2.1'
rolled_out dnsmasq
check "an option takes effect" n2 "$(resolves 5302 printer.test 192.0.2.1)"
save dnsmasq/hosts.conf 'host-recrod=printer.test,192.0.2.2'
has_failed dnsmasq "the check failed.*bad option"
check "the name still resolves" n2 "$(resolves 5302 printer.test 192.0.2.1)"

log "keepalived"
address() { save keepalived/site.conf "vrrp_instance site {\n interface host0\n virtual_router_id 1\n $1 {\n  $2\n }\n}"; }
address virtual_ipaddress 10.0.0.101
share 'echo "include /etc/keepalived/cluster/*.conf" >/etc/keepalived/keepalived.conf &&
    pmxcfs share keepalived /etc/keepalived/cluster && systemctl start keepalived'
await 30 "it has the address" n2 'ip address | grep 10.0.0.101'
address virtual_ipadress 10.0.0.102
has_failed keepalived "the check failed.*virtual_ipadress"
save keepalived/script.conf 'vrrp_script alive {\n script /usr/bin/true\n}'
address 'track_script {\n  alive\n }\n virtual_ipaddress' 10.0.0.101
rolled_out keepalived
on n1 'pmxcfs access set keepalived root 0755'
address virtual_ipaddress 10.0.0.102
has_failed keepalived "is executable"
check "it still has the address" n2 'ip address | grep 10.0.0.101'

log "an instance of OpenVPN"
tunnel() { save openvpn/tunnel.conf "dev null\nlocal 127.0.0.1\n$1"; }
tunnel 'port 1194'
share 'echo "config /etc/openvpn/cluster/tunnel.conf" >/etc/openvpn/site.conf && pmxcfs share openvpn /etc/openvpn/cluster &&
    systemctl start openvpn openvpn@site'
tunnel 'prot 1195'
has_failed openvpn "openvpn@site.service failed"
check "it runs with the previous files" n2 'ss -Hlun | grep :1194'
tunnel 'port 1195'
rolled_out openvpn
check "it runs with the new ones" n2 'ss -Hlun | grep :1195'

log "Postfix"
accepts="python3 -c 'import smtplib, sys; it = smtplib.SMTP(\"127.0.0.1\"); it.helo(); it.mail(\"\")
sys.exit(it.rcpt(sys.argv[1] + \"@localhost\")[0] != 250)'"
on n1 'pmxcfs access set postfix postfix 0640'
save postfix/virtual 'one@localhost root'
save postfix/more 'two@localhost root'
on n2 'postconf "virtual_alias_maps=hash:/etc/postfix/cluster/virtual,texthash:/etc/postfix/cluster/more"'
check "a table that was never built is rejected" n2 'pmxcfs share postfix /etc/postfix/cluster 2>&1 | grep "virtual.db"'
on n1 'postmap /etc/pve/postfix/virtual'
share 'pmxcfs share postfix /etc/postfix/cluster'
save postfix/virtual 'one@localhost root\nthree@localhost root'
has_failed postfix "run postmap on it"
on n1 'postmap /etc/pve/postfix/virtual'
rolled_out postfix
check "mail for the aliases is accepted" n2 "$accepts two && $accepts three && ! $accepts four"
on n1 'mv /etc/pve/postfix/more /root'
has_failed postfix "the check failed.*/etc/pve/postfix/more"
on n1 'mv /root/more /etc/pve/postfix'
rolled_out postfix
save postfix/clients '192.0.2.0/24 REJECT'
on n2 'cp /etc/postfix/main.cf /root && echo "smtpd_client_restrictions = check_client_access cidr:/etc/postfix/cluster/clients
biff = yes
tls_server_sni_maps = hash:/etc/postfix/cluster/names" >>/etc/postfix/main.cf'
on n1 'cd /etc/pve/postfix && cat /etc/hostname >name.pem && echo "example.org /etc/pve/postfix/name.pem" >names && postmap -F names'
rolled_out postfix
save postfix/clients '0.0.0.0/0 DUNO'
has_failed postfix "/etc/pve/postfix/clients has the unknown action .duno"
on n2 'postconf smtpd_sender_restrictions=reject_unknwon_sender_domain 2>/dev/null'
save postfix/clients '0.0.0.0/0 DUNNO'
has_failed postfix "unknown restriction .reject_unknwon"
on n2 'cp /root/main.cf /etc/postfix && postconf smtpd_upstream_proxy_protocol=haproxy && pmxcfs shares retry postfix >/dev/null'
rolled_out postfix
check "behind a proxy, the probe says that it cannot tell" n2 'journalctl -u pmxcfs-watch@postfix | grep "was not probed" &&
    cp /root/main.cf /etc/postfix && systemctl reload postfix'

log "the recipe for nginx, with a password file"
# As on a plain host.
on n1 'pmxcfs access set nginx root 0600'
share "set -e; $(recipe services.md 'Editing in the mount')"
save nginx/users 'admin:{PLAIN}secret'
save nginx/private.conf 'server { listen 8082; root /var/www/html; index index.nginx-debian.html; auth_basic private; auth_basic_user_file /etc/nginx/cluster/users; }'
rolled_out nginx
check "the password opens the site" n2 'curl -sf -u admin:secret 127.0.0.1:8082 && ! curl -sf 127.0.0.1:8082'

log "a certificate for nginx and Postfix"
start_acme_server
for each in $all; do
    check "nginx is shared" "$each" "set -e; $(recipe services.md 'Editing in the mount')"
    check "scripts are shared" "$each" "set -e; $(recipe_block locks.md 'Share scripts' 1)"
done
# The first and the last block of the recipe deploy nginx, which is edited in the mount here.
block() { recipe_block services.md 'A certificate' "$1"; }
save nginx/acme.conf 'server { listen 80; server_name www.example.org; location ^~ /.well-known/acme-challenge/ { root /etc/pve/acme; } }'
rolled_out nginx
check "one node gets the certificate" n1 "set -e; $(block 2)"
for each in $all; do check "it is shared" "$each" "set -e; $(block 3)"; done
save nginx/tls.conf 'server { listen 443 ssl; ssl_certificate /etc/ssl/cluster/site.pem; ssl_certificate_key /etc/ssl/cluster/site.pem; }'
rolled_out nginx
fingerprint='openssl x509 -noout -fingerprint'
all_use_it() {
    rolled_out tls
    wanted=$(on n1 "$fingerprint -in /etc/pve/tls/site.pem")
    for each in $all; do
        check "nginx and Postfix on $each use it" "$each" "for server in 127.0.0.1:443 '127.0.0.1:25 -starttls smtp'; do
            openssl s_client -connect \$server </dev/null | $fingerprint | grep -Fx '$wanted' || exit 1; done"
    done
}
all_use_it
renew='pmxcfs lock renew -- /opt/scripts/renew'
check "a certificate that is still good is not renewed" n2 "$renew && test ! -e /etc/letsencrypt/live"
on n1 'openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=www.example.org -keyout /root/old.key -out /root/old.crt 2>/dev/null
    cat /root/old.key /root/old.crt >/etc/pve/tls/site.pem'
rolled_out tls
jobs=""
for each in n2 n3; do
    on $each "$renew" >"$dir/renew-$each.log" 2>&1 &
    jobs="$jobs $!"
done
for job in $jobs; do wait "$job" || { cat "$dir"/renew-*.log >&2; fail "a renewal has failed"; }; done
[ "$(cat "$dir"/renew-*.log | grep -c 'Successfully received')" = 1 ] || fail "not exactly one node has renewed it"
check "one that expires is renewed, by one of two nodes" n1 'openssl x509 -noout -issuer -in /etc/pve/tls/site.pem | grep Pebble'
all_use_it
mismatch='cp /etc/pve/tls/site.pem /root/site.pem && openssl x509 -in /root/site.pem | cat /root/old.key - >/etc/pve/tls/site.pem'
on n1 "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out /root/old.key && $mismatch"
has_failed tls "the check failed.*mismatch"
on n1 'cp /root/site.pem /etc/pve/tls'
all_use_it

log "the certificate is renamed in both shares"
on n1 'mv /etc/pve/tls/site.pem /etc/pve/tls/www.pem && sed -i s/site.pem/www.pem/g /etc/pve/nginx/tls.conf'
has_failed tls "the probe failed.*STARTTLS"
for each in $all; do check "Postfix needs the old name, so $each keeps both copies" "$each" 'grep site.pem /etc/nginx/cluster/tls.conf && test -s /etc/ssl/cluster/site.pem'; done
on n1 'cp /etc/pve/tls/www.pem /etc/pve/tls/site.pem'
rolled_out nginx
rolled_out tls
rename() { on n1 "mv /etc/pve/tls/$1.pem /etc/pve/tls/$2.pem && sed -i s/$1.pem/$2.pem/g /etc/pve/nginx/tls.conf"; }
rename www second
rolled_out nginx
all_use_it

log "it is replaced step by step while n3 is off"
poweroff n3 90
await 60 "n1 sees that" n1 "$(state tls n3 offline)"
for step in 'cp tls/second.pem tls/third.pem' 'sed -i s/second.pem/third.pem/g nginx/tls.conf' 'rm tls/second.pem'; do
    check "$step" n1 "cd /etc/pve && $step && pmxcfs shares wait --timeout 200 tls && pmxcfs shares wait --timeout 200 nginx"
done
start_host n3
await 120 "n3 catches up" n1 "$(state nginx n3 current) && $(state tls n3 current)"

log "a typo in a site blocks no renewal"
save nginx/typo.conf 'server { retrun 200; }'
has_failed nginx "unknown directive .retrun. in /etc/pve/nginx/typo.conf"
on n1 'openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=www.example.org -keyout /root/new.key -out /root/new.crt 2>/dev/null
    cat /root/new.key /root/new.crt | tee /etc/pve/tls/site.pem >/etc/pve/tls/third.pem'
all_use_it
on n1 'rm /etc/pve/nginx/typo.conf'
rolled_out nginx

log "a certificate that only Postfix is told of"
for each in $all; do check "only Postfix is told of changes" "$each" 'pmxcfs share tls /etc/ssl/cluster --unit postfix'; done
on n1 "$mismatch"
has_failed tls "the probe failed.*STARTTLS"
on n1 'cp /root/site.pem /etc/pve/tls'
all_use_it
