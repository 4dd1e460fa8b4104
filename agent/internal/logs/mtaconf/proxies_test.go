package mtaconf

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestQueryProxies(t *testing.T) {
	const masterCF = `smtp inet n - y - 1 postscreen
smtpd pass - - y - - smtpd
[2001:db8::25]:submission inet n - y - - smtpd
127.0.0.1:10025 inet n - y - - smtpd
`
	missing := filepath.Join(t.TempDir(), "missing")
	failing := fakeCommand(t, "exit 1")
	for _, tt := range []struct {
		name  string
		opts  DiscoverOptions
		files map[string]string
		want  []string
	}{
		{name: "no server"},
		{name: "stock Postfix", opts: DiscoverOptions{Postconf: fakePostconf(t, "", masterCF, "")}},
		{
			name: "postscreen",
			opts: DiscoverOptions{Postconf: fakePostconf(t, "postscreen_upstream_proxy_protocol = haproxy", masterCF, "")},
			want: []string{"port 25"},
		},
		{
			name: "smtpd in main.cf, which applies neither to postscreen nor to loopback",
			opts: DiscoverOptions{Postconf: fakePostconf(t, "smtpd_upstream_proxy_protocol = haproxy", masterCF, "")},
			want: []string{"port 587 on 2001:db8::25"},
		},
		{
			name: "XCLIENT in master.cf",
			opts: DiscoverOptions{Postconf: fakePostconf(t, "", masterCF,
				"smtpd/pass/smtpd_authorized_xclient_hosts = 192.0.2.7, [2001:db8::]/64 !192.0.2.8 hash:/etc/x 0.0.0.0/0")},
			want: []string{"192.0.2.7/32", "2001:db8::/64", "note", "note"},
		},
		{
			name: "Exim",
			opts: DiscoverOptions{Exim: []string{fakeCommand(t, `case $2 in
hosts_proxy) echo 'hosts_proxy = 192.0.2.7 : 2001::db8::::7 : +more : lb.example.org';;
+more) echo 'hostlist more = <; 2001:db8::8 ; 198.51.100.0/28';;
esac`)}},
			want: []string{"192.0.2.7/32", "2001:db8::7/128", "2001:db8::8/128", "198.51.100.0/28", "note"},
		},
		{
			name:  "Exim cannot run, and requires the header from every client",
			opts:  DiscoverOptions{Exim: []string{failing}},
			files: map[string]string{"etc/exim.conf": "# hosts_proxy = 192.0.2.1\nhosts_proxy = *\ndaemon_smtp_ports = 25 : \\\n  587\n"},
			want:  []string{"port 25", "port 587"},
		},
		{
			name:  "Exim's named list refers to itself",
			opts:  DiscoverOptions{Exim: []string{failing}},
			files: map[string]string{"etc/exim.conf": "hostlist a = 192.0.2.7 : +a\nhosts_proxy = +a\n"},
			want:  []string{"192.0.2.7/32", "note"},
		},
		{
			name: "Dovecot",
			opts: DiscoverOptions{Doveconf: fakeCommand(t, "echo 192.0.2.7 2001:db8::/64")},
			want: []string{"192.0.2.7/32", "2001:db8::/64"},
		},
		{
			name:  "doveconf cannot run",
			opts:  DiscoverOptions{Doveconf: failing},
			files: map[string]string{"etc/dovecot/conf.d/10-master.conf": "#haproxy_trusted_networks = 192.0.2.1\r\nhaproxy_trusted_networks = 192.0.2.7 # a\r\n"},
			want:  []string{"192.0.2.7/32"},
		},
		{
			name: "doveconf cannot run, and the value is quoted or continued",
			opts: DiscoverOptions{Doveconf: failing},
			files: map[string]string{
				"etc/dovecot/dovecot.conf": `haproxy_trusted_networks = "192.0.2.7 192.0.2.8"`,
				"etc/dovecot/local.conf":   "haproxy_trusted_networks = 192.0.2.9 \\\n 192.0.2.10\n",
			},
			want: []string{"192.0.2.7/32", "192.0.2.8/32", "192.0.2.9/32", "192.0.2.10/32"},
		},
		{
			name: "OpenSMTPD with macros and included files",
			files: map[string]string{
				"etc/smtpd.conf": `users = "submission"
loopback="127.0.0.1"
listen on $loopback proxy-v2
include "/etc/listen.conf"
include "/etc/loop.conf"
`,
				"etc/listen.conf": "listen on 0.0.0.0 port $users proxy-v2\n",
				"etc/loop.conf":   `include "/etc/loop.conf"`,
			},
			want: []string{"port 587"},
		},
		{
			name: "OpenSMTPD",
			files: map[string]string{"etc/smtpd.conf": `listen on eth0 proxy-v2
listen on 192.0.2.25 smtps \
  proxy-v2 pki example
listen on all port submission proxy-v2
listen on localhost port 2525 proxy-v2
listen on all port 26 # proxy-v2
`},
			want: []string{"port 25", "port 465 on 192.0.2.25", "port 587"},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			o := tt.opts
			o.Root = t.TempDir()
			for path, text := range tt.files {
				must(t, os.MkdirAll(filepath.Dir(o.underRoot(path)), 0o755))
				must(t, os.WriteFile(o.underRoot(path), []byte(text), 0o644))
			}
			for _, program := range []*string{&o.Postconf, &o.Doveconf} {
				if *program == "" {
					*program = missing
				}
			}
			o.Exim = append(o.Exim, missing)
			p, err := QueryProxies(t.Context(), o)
			must(t, err)
			var got []string
			for _, l := range p.Listeners {
				text := fmt.Sprint("port ", l.Port)
				if l.Addr.IsValid() {
					text += " on " + l.Addr.String()
				}
				got = append(got, text)
			}
			for _, trusted := range p.Trusted {
				got = append(got, trusted.Prefix.String())
			}
			got = append(got, slices.Repeat([]string{"note"}, len(p.Notes))...)
			if !slices.Equal(got, tt.want) {
				t.Errorf("QueryProxies returned %q with the notes %q, want %q", got, p.Notes, tt.want)
			}
		})
	}
}
