//go:build linux

package lab

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// This file records the logs in agent/replay/testdata/bounces. Each server accepts any name in
// example.net. Only userN and fullN exist, and the latter are over quota. teamN is an alias of a deleted mailbox.

// A setup is named SERVER-FEATURE. Most servers relay to a mail store, which is an Exim on another host.
var bounceSetups = []string{
	"postfix-vpn", "postfix-public", "postfix-data", "postfix-vague", "postfix-null", "postfix-bcc",
	"exim-vpn", "exim-public", "exim-data", "exim-vague", "exim-null", "exim-blackhole", "exim-pipe",
	"exim-fail", "exim-stock", "exim-lda",
	"sendmail-vpn", "sendmail-public", "sendmail-data", "sendmail-vague", "sendmail-null",
	"opensmtpd-vpn", "courier-vpn",
}

func storeOptions(feature string) Options {
	const atRCPT = "deny !local_parts = ^user.*\n message = "
	unknown := atRCPT + "550 5.1.1 User unknown"
	switch feature {
	case "vague":
		unknown = atRCPT + "550 Requested action not taken: mailbox unavailable"
	case "data":
		unknown = "warn !local_parts = ^user.*\n set acl_m0 = yes"
	}

	return Options{Hostname: "store.example.org", Extra: `acl_smtp_data = acl_check_data
smtp_accept_max = 0
smtp_accept_max_nonmail = 1000
smtp_max_synprot_errors = 1000
begin acl
acl_check_data:
  deny    condition = $acl_m0
          message = 550 5.1.1 User unknown
  discard
acl_check_rcpt:
  deny    local_parts = ^full.*
          message = 552 5.2.2 Quota exceeded
  deny    domains = archive.example.net
          message = 550 5.1.1 User unknown
  ` + unknown + `
  accept
`}
}

func editPostfixGateway(files map[string]string, feature, store string) {
	files["conf/master.cf"] += "local unix - n n - - local\n"
	files["conf/main.cf"] += `relay_domains = example.net, archive.example.net
relay_transport = smtp:[` + store + `]
virtual_alias_maps = regexp:/etc/postfix/aliases
`
	files["conf/aliases"] = "/^team(.*)/ former$1\n"

	switch feature {
	case "null":
		files["conf/aliases"] += "/^(name|guess|deleted)/ devnull@localhost\n"
		files["conf/main.cf"] += "mydestination = localhost\nlocal_transport = local\n" +
			"alias_maps = inline:{devnull=/dev/null}\n"
	case "bcc":
		files["conf/bcc"] = "/^(user.*)@/ $1@archive.example.net\n"
		files["conf/main.cf"] += "recipient_bcc_maps = regexp:/etc/postfix/bcc\n"
	}
}

func editEximGateway(files map[string]string, feature, store string) {
	const redirect = "driver = redirect\n allow_fail\n file_transport = mailbox\n pipe_transport = program\n data = "
	routers := "teams:\n local_parts = ^team.*\n " + redirect + "former$local_part@example.net\n"
	catchAll := map[string]string{
		"null":      redirect + "/dev/null",
		"blackhole": redirect + ":blackhole:",
		"pipe":      redirect + "|/bin/cat",
		"fail":      redirect + ":fail: Please use our contact form",
		"stock":     redirect + "\n cannot_route_message = Unknown user\n no_more",
		"lda":       "driver = accept\n transport = lda",
	}[feature]
	if catchAll != "" {
		routers += "others:\n local_parts = ^(name|guess|deleted).*\n " + catchAll + "\n"
	}
	routers += "store:\n driver = manualroute\n transport = smtp\n route_list = example.net " + store + "\n"

	// A delivery agent such as dovecot-lda exits with EX_NOUSER.
	const transports = "smtp:\n driver = smtp\nprogram:\n driver = pipe\n user = vmail\n" +
		"lda:\n driver = pipe\n user = vmail\n command = /bin/sh -c 'cat; exit 67'\n"
	files["conf/exim4.conf"] = "log_selector = +deliver_time\n" + strings.NewReplacer(
		"acl_check_rcpt:\n", "acl_check_rcpt:\n accept domains = example.net\n",
		"begin routers\n", "begin routers\n"+routers,
		"begin transports\n", "begin transports\n"+transports,
	).Replace(files["conf/exim4.conf"])
}

func editSendmailGateway(files map[string]string, feature, store string) {
	files["conf/access"] += "To:example.net\tRELAY\n"
	files["conf/sendmail.mc"] = strings.Replace(files["conf/sendmail.mc"], "MAILER_DEFINITIONS",
		"define(`SMART_HOST', `["+store+"]')\ndefine(`confBAD_RCPT_THROTTLE', `0')\n"+
			"define(`confCONNECTION_RATE_THROTTLE', `0')\ndefine(`ALIAS_FILE', `/etc/lab/aliases')\n"+
			"VIRTUSER_DOMAIN(`example.net')\nMAILER_DEFINITIONS", 1)

	files["conf/aliases"] = "devnull: /dev/null\npostmaster: nobody\n"
	for i := range 21 {
		// Half of the aliases are only in the virtusertable.
		target := fmt.Sprintf("former%d@example.net", i)
		if i%2 == 0 {
			files["conf/aliases"] += fmt.Sprintf("team%d: %s\n", i, target)
			target = fmt.Sprint("team", i)
		}
		files["conf/virtusertable"] += fmt.Sprintf("team%d@example.net %s\n", i, target)
		if feature == "null" {
			files["conf/virtusertable"] += fmt.Sprintf("name%d@example.net devnull\nguess%[1]d@example.net devnull\n", i)
		}
	}
}

func gatewayOptions(server, feature, store string) Options {
	return Options{Syslog: "iso", Edit: func(files map[string]string) {
		switch server {
		case "postfix":
			editPostfixGateway(files, feature, store)
		case "exim":
			editEximGateway(files, feature, store)
		case "sendmail":
			editSendmailGateway(files, feature, store)
		case "opensmtpd":
			files["conf/smtpd.conf"] += "action store relay host smtp+notls://" + store + "\n" +
				"match from any for domain example.net action store\n"
		case "courier":
			files["conf/esmtpacceptmailfor"] += "example.net\n"
		}
	}}
}

func TestRecordBounceLogs(t *testing.T) {
	if *recordDir == "" {
		t.Skip("needs -record DIRECTORY")
	}
	for _, setup := range bounceSetups {
		t.Run(setup, func(t *testing.T) {
			t.Parallel()
			recordBounces(t, setup)
		})
	}
}

// startGateway starts the server of a setup and its mail store, and returns the former.
func startGateway(t *testing.T, l *Lab, mx *Host, setup string) MTA {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	rootOf := func(kind Kind) string {
		root, err := Root(t.Context(), CacheDir(), kind, func(s string) { t.Log(s) })
		testenv.Require(t, testenv.Packages(err))
		return root
	}

	server, feature, _ := strings.Cut(setup, "-")
	addr := netip.MustParseAddr("100.90.1.7")
	if feature == "public" {
		addr = netip.MustParseAddr("203.0.113.201")
	}
	store, err := l.NewHost("store")
	check(err)
	check(errors.Join(l.Link(mx, "store", store, "mx"),
		store.AddAddr("mx", netip.PrefixFrom(addr, 28)), mx.AddAddr("store", netip.PrefixFrom(addr.Next(), 28))))
	_, err = StartDaemon(t.Context(), store, KindExim, rootOf(KindExim), l.Dir()+"/store", storeOptions(feature))
	check(err)

	options := gatewayOptions(server, feature, addr.String())
	if server == "postfix" {
		p, err := StartPostfix(t.Context(), mx, rootOf(KindDovecot), l.Dir()+"/mta", options)
		check(err)
		return p
	}

	kind := map[string]Kind{
		"exim": KindExim, "sendmail": KindSendmail, "opensmtpd": KindOpenSMTPD, "courier": KindCourier,
	}[server]
	if kind == KindCourier { // it looks up the MTA-STS policy even for a fixed route
		options.Resolver = "127.0.0.1"
		check(mx.StartNXDomainResolver(t.Context(), netip.MustParseAddr(options.Resolver)))
	}
	d, err := StartDaemon(t.Context(), mx, kind, rootOf(kind), l.Dir()+"/mta", options)
	check(err)
	if kind == KindCourier {
		_, err = d.Run("sh", "-c", "echo 'example.net:["+addr.String()+"]' >/etc/courier/esmtproutes")
		check(err)
	}
	return d
}

func recordBounces(t *testing.T, setup string) {
	l, top := newTopology(t)
	gateway := startGateway(t, l, top.MX[0], setup)
	logPath := gateway.LogPath()

	clients := Sources(Attack4, 4)
	sendToRange(t, top, clients[0], "user%d@example.net", 1, 20)
	awaitIdleLog(t, logPath)
	sendToRange(t, top, clients[0], "deleted%d@example.net", 1, 5)
	sendToRange(t, top, clients[1], "team%d@example.net", 1, 15)
	sendToRange(t, top, clients[3], "full%d@example.net", 1, 15)
	for i := range 20 {
		sendToRange(t, top, clients[2], "name%d@example.net", i, i)
	}
	for i := range 4 {
		sendToRange(t, top, Sources(Attack6, 1)[0], "guess%d@example.net", 5*i+1, 5*i+5)
	}

	if strings.HasPrefix(setup, "opensmtpd") { // it suspends a route after ten failures in a row
		const flush = "while smtpctl show queue | grep -q '|mta|.*@example.net|'; do " +
			"smtpctl resume route 0; smtpctl schedule all; sleep 1; done"
		if _, err := gateway.(*Daemon).Run("timeout", "90", "sh", "-c", flush); err != nil {
			t.Fatal(err)
		}
	}
	awaitIdleLog(t, logPath)
	saveQueueLines(t, logPath, filepath.Join(*recordDir, setup+".log.gz"))
}

// awaitIdleLog waits until a log has stopped growing.
func awaitIdleLog(t *testing.T, path string) {
	for size := int64(-1); ; time.Sleep(3 * time.Second) {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if info.Size() == size {
			return
		}
		size = info.Size()
	}
}
