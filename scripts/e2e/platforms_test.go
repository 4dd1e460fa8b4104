//go:build linux

package e2e

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"maps"
	"net/netip"
	"net/smtp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A platform is a control panel, mail suite or gateway, reduced to those settings of its Postfix or Exim that affect
// the log. Its filters and its mail store are replaced by the stand-ins in platform_filters_test.go.
type platform struct {
	name string

	// These fields are for Postfix.
	main       map[string]string
	submission string // syslog_name of port 587
	filter     func(*rig)
	isProxied  bool // clients connect through a proxy, which passes them on with XCLIENT
	noLogins   bool

	// sqlDomains is the value of virtual_mailbox_domains in main.cf, if the platform keeps its domains in a database.
	sqlDomains string

	// These fields are for Exim.
	eximOptions string
	failRouter  string // data of a last router for the local domains

	greylisting string // reply to the recipient user9
	losesSpam   bool   // the filter accepts spam, and then deletes or quarantines it
}

const (
	// Mail stores speak LMTP on port 24, or on port 7025 for Zimbra. Gateways relay to port 2525.
	viaLMTP = "lmtp:inet:[127.0.0.1]:24"
	viaSMTP = "smtp:[127.0.0.1]:2525"

	viaAmavis = "smtp:[127.0.0.1]:10024"
	viaMilter = "inet:127.0.0.1:10030"
)

// gateway returns the settings of a host that relays to a mail store, and verifies recipients there.
func gateway(rejectReason string, more map[string]string) map[string]string {
	settings := map[string]string{
		"virtual_mailbox_domains":            "",
		"relay_domains":                      "example.org",
		"relay_transport":                    viaSMTP,
		"smtpd_recipient_restrictions":       "reject_unverified_recipient",
		"unverified_recipient_reject_code":   "550",
		"unverified_recipient_reject_reason": rejectReason,
		"address_verify_map":                 "",
		"address_verify_poll_count":          "20",
		"address_verify_poll_delay":          "1s",
	}
	maps.Copy(settings, more)
	return settings
}

var platforms = []platform{
	{
		name: "cpanel",
		eximOptions: "helo_accept_junk_hosts = *\nlog_selector = +incoming_port +smtp_connection +all_parents " +
			"+retry_defer +subject +arguments +received_recipients",
		failRouter:  ":fail: No such person at this address.",
		greylisting: "Deferred due to greylisting. Host: '$sender_host_address' From: '$sender_address'",
	},
	{
		name: "directadmin",
		eximOptions: "log_selector = +delivery_size +sender_on_delivery +received_recipients +received_sender " +
			"+smtp_confirmation +subject +smtp_incomplete_transaction +arguments",
		failRouter: ":fail:",
	},
	{name: "hestia", eximOptions: "log_selector = +tls_sni"},
	{
		name:        "plesk",
		main:        map[string]string{"virtual_transport": "plesk_virtual"},
		greylisting: "451 4.7.1 Service unavailable - try again later",
	},
	{
		name: "iredmail",
		main: map[string]string{
			"enable_long_queue_ids":        "yes",
			"show_user_unknown_table_name": "no",
			"content_filter":               viaAmavis,
			"virtual_transport":            "dovecot",
		},
		sqlDomains:  "proxy:mysql:/etc/postfix/mysql/virtual_mailbox_domains.cf",
		submission:  "postfix/submission",
		filter:      (*rig).serveAmavis,
		greylisting: "451 4.7.1 Intentional policy rejection, please try again later",
		losesSpam:   true,
	},
	{
		name: "ispconfig",
		main: map[string]string{
			"smtpd_recipient_restrictions": "reject_unlisted_recipient",
			"content_filter":               "lmtp:[127.0.0.1]:10024",
			"virtual_transport":            viaLMTP,
		},
		sqlDomains:  "proxy:mysql:/etc/postfix/mysql-virtual_domains.cf",
		submission:  "postfix/submission",
		filter:      (*rig).serveAmavis,
		greylisting: "450 4.2.0 Greylisted, see http://postgrey.example/help/example.org.html",
		losesSpam:   true,
	},
	{
		name: "zimbra",
		main: map[string]string{
			"smtpd_sender_restrictions": "check_sender_access static:{FILTER " + viaAmavis + "}",
			"virtual_transport":         "lmtp:inet:[127.0.0.1]:7025",
		},
		submission: "postfix/submission",
		filter:     (*rig).serveAmavis,
		losesSpam:  true,
	},
	{
		name:        "docker-mailserver",
		main:        map[string]string{"content_filter": viaAmavis, "virtual_transport": viaLMTP},
		submission:  "postfix/submission",
		filter:      (*rig).serveAmavis,
		greylisting: "450 4.2.0 Delayed by Postgrey",
		losesSpam:   true,
	},
	{
		name: "mailcow",
		main: map[string]string{
			"smtpd_milters":          viaMilter,
			"smtpd_hard_error_limit": "5",
			"virtual_transport":      viaLMTP,
		},
		submission:  "postfix/submission",
		filter:      (*rig).serveRspamd,
		greylisting: "451 4.7.1 Greylisted, please try again later",
	},
	{
		name: "mailu",
		main: map[string]string{
			"smtpd_authorized_xclient_hosts": "127.0.0.1",
			"smtpd_milters":                  viaMilter,
			"virtual_transport":              "lmtp:inet:[127.0.0.1]:2525",
		},
		filter:      (*rig).serveRspamd,
		isProxied:   true,
		greylisting: "451 4.7.1 Try again later",
	},
	{
		name:   "nethserver7",
		main:   gateway("", map[string]string{"smtpd_milters": viaMilter, "relay_transport": viaLMTP}),
		filter: (*rig).serveRspamd,
	},
	{
		name:   "nethserver8",
		main:   gateway("lookup failed", map[string]string{"smtpd_milters": viaMilter, "relay_transport": viaLMTP}),
		filter: (*rig).serveRspamd,
	},
	{
		name: "proxmox",
		main: gateway("Recipient address lookup failed",
			map[string]string{"content_filter": "lmtp:[127.0.0.1]:10024"}),
		filter:      (*rig).serveProxmoxFilter,
		noLogins:    true,
		greylisting: "450 4.7.1 Service is unavailable (try later)",
		losesSpam:   true,
	},
	{
		name:      "mailscanner",
		main:      map[string]string{"header_checks": "regexp:{ {/^Received:/ HOLD} }"},
		filter:    (*rig).runMailScanner,
		losesSpam: true,
	},
	{
		name: "efa",
		main: gateway("No user at this address", map[string]string{
			"enable_long_queue_ids":    "yes",
			"smtpd_milters":            viaMilter,
			"qmqpd_authorized_clients": "127.0.0.1",
		}),
		filter:      (*rig).serveMailScannerMilter,
		greylisting: "451 4.7.1 Greylisted for 5 minutes",
		losesSpam:   true,
	},
}

// platformServices are the services that some platforms add to the lab's master.cf.
const platformServices = `lmtp unix - - n - - lmtp
dovecot unix - n n - - pipe user=vmail argv=/bin/cat
plesk_virtual unix - n n - - pipe user=vmail argv=/bin/cat
127.0.0.1:628 inet n - n - - qmqpd
127.0.0.1:10025 inet n - n - - smtpd -o content_filter= -o smtpd_sender_restrictions=
  -o smtpd_recipient_restrictions= -o smtpd_authorized_xforward_hosts=127.0.0.1
`

// newRig starts the platform's mail server, its filter and its mail store.
func (p *platform) newRig(t *testing.T) *rig {
	if p.eximOptions != "" {
		d := daemon{kind: lab.KindExim, logPath: eximLog}
		d.options = lab.Options{TLS: true, Extra: p.eximOptions + "\n", Edit: p.editExim}
		return d.newRig(t)
	}

	settings := maps.Clone(p.main)
	settings["smtp_send_xforward_command"] = "yes"
	settings["lmtp_send_xforward_command"] = "yes"
	settings["milter_protocol"] = "2"
	if p.greylisting != "" {
		settings["smtpd_recipient_restrictions"] = "check_recipient_access inline:{{user9@example.org=" +
			p.greylisting + "}}, " + settings["smtpd_recipient_restrictions"]
	}
	if p.sqlDomains != "" {
		settings["virtual_mailbox_domains"] = p.sqlDomains
	}
	editMaster := func(files map[string]string) {
		name := "syslog_name=" + cmp.Or(p.submission, "postfix")
		files["conf/master.cf"] = strings.Replace(files["conf/master.cf"], "syslog_name=postfix/submission", name, 1)
		files["conf/master.cf"] += platformServices

		if p.sqlDomains != "" {
			// The lab has no database, so the services that look up domains get the result of the query instead.
			services := regexp.MustCompile(`(?m) (trivial-rewrite|smtpd)\b`)
			files["conf/master.cf"] = services.ReplaceAllString(files["conf/master.cf"],
				"$0 -o virtual_mailbox_domains=example.org")
		}
	}

	r := newRig(t, lab.Options{TLS: true, Main: settings, Edit: editMaster}, "")
	for _, port := range []string{"24", "2525", "7025"} {
		r.serveMessages("127.0.0.1:"+port, func(*envelope) string { return "250 2.0.0 Saved" })
	}
	if p.filter != nil {
		p.filter(r)
	}
	return r
}

func (p *platform) editExim(files map[string]string) {
	config := files["conf/exim4.conf"]
	if p.failRouter != "" {
		router := "unknown:\n  driver = redirect\n  allow_fail\n  data = " + p.failRouter + "\n\n"
		config = strings.Replace(config, "begin transports", router+"begin transports", 1)
	}
	if p.greylisting != "" {
		const verify = "  require verify = recipient\n"
		config = strings.Replace(config, verify, verify+"  defer local_parts = user9\n    message = "+p.greylisting+"\n", 1)
	}
	files["conf/exim4.conf"] = config
}

// A platformMessage is a message that a client tries to send to example.org.
type platformMessage struct {
	client   netip.Addr
	to, body string
	login    string
}

// send tries to deliver a message with STARTTLS, and returns the first error.
func (p *platform) send(r *rig, m platformMessage) error {
	host, from, to := r.topology.Net, m.client, mxAddr
	if p.isProxied {
		host, from, to = r.host, loopback, netip.AddrPortFrom(loopback, 25)
	} else if m.login != "" {
		to = r.port(587)
	}
	conn, err := host.Dial(r.t.Context(), from, to)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(waitTimeout))

	const serverName = "mx1.example.org"
	client, err := smtp.NewClient(conn, serverName)
	if err != nil {
		return err
	}
	defer client.Quit()

	if p.isProxied {
		err = command(client, 220, "XCLIENT ADDR=%s NAME=[UNAVAILABLE] LOGIN=%s", m.client, cmp.Or(m.login, "[UNAVAILABLE]"))
	} else {
		err = client.StartTLS(&tls.Config{ServerName: serverName, InsecureSkipVerify: true})
	}
	if err == nil && m.login != "" && !p.isProxied {
		err = client.Auth(smtp.PlainAuth("", m.login, "secret", serverName))
	}
	if err != nil {
		return err
	}

	sender := cmp.Or(m.login, "news@example.net")
	_, err = transmit(client, &envelope{from: sender, to: m.to + "@example.org", text: "Subject: x\r\n\r\n" + m.body})
	return err
}

// recordedLogs is the directory of the logs that TestPlatforms writes if MXSHIELD_UPDATE_PLATFORMS is set. A quick test
// of the replay command reads them.
const recordedLogs = "../../agent/replay/testdata/platforms"

// TestPlatforms runs a dictionary attack, legitimate mail, spam and a login against the settings of each platform.
func TestPlatforms(t *testing.T) {
	testenv.Require(t, testenv.Long)
	for _, p := range platforms {
		t.Run(p.name, p.run)
	}
}

func (p *platform) run(t *testing.T) {
	r := p.newRig(t)
	clients := lab.Sources(lab.Attack4, 4)
	attacker, sender, spammer, user := clients[0], clients[1], clients[2], clients[3]
	var recording strings.Builder
	recordedLen := len(r.awaitQuietLog())

	// endPart waits until the log is complete, and records its new lines under a heading.
	endPart := func(name string) {
		log := r.awaitQuietLog()
		timestamp := regexp.MustCompile(`(?m)^(\w{3} .. |[0-9-]{10} )[0-9:]{8} `)
		fmt.Fprintf(&recording, "# %s\n%s", name, timestamp.ReplaceAllString(log[recordedLen:], ""))
		recordedLen = len(log)
	}

	// The agent starts after the attack, so that it cannot cut off a session.
	var guesses sync.WaitGroup
	for i := range 12 {
		guesses.Go(func() { _ = p.send(r, platformMessage{client: attacker, to: fmt.Sprint("x", i)}) })
	}
	guesses.Wait()
	endPart("attack from " + attacker.String())
	r.start()
	expectCause(t, r.awaitBlock(attacker), block.Dictionary)

	if p.greylisting != "" {
		if err := p.send(r, platformMessage{client: sender, to: "user9"}); err == nil {
			t.Error("the recipient user9 was accepted, want it greylisted")
		}
	}
	mustSucceed(t, p.send(r, platformMessage{client: sender, to: "user2", body: "hello"}))
	endPart("mail from " + sender.String())

	if p.filter != nil {
		err := p.send(r, platformMessage{client: spammer, to: "user2", body: spamWord})
		if isAccepted := err == nil; isAccepted != p.losesSpam {
			t.Errorf("sending spam: got the error %v, want it accepted: %t", err, p.losesSpam)
		}
		endPart("spam from " + spammer.String())
	}
	if !p.noLogins {
		const login = "user1@example.org"
		mustSucceed(t, p.send(r, platformMessage{client: user, to: "user2", body: "hello", login: login}))
		endPart("login from " + user.String())
		r.awaitLogRead()
		expectContains(t, "the account", r.mustCtl("accounts", login), netip.PrefixFrom(user, 24).Masked().String())
	}

	r.awaitLogRead()
	const accepted = "1 message accepted"
	expectContains(t, "why for the sender", r.mustCtl("why", "--long", sender.String()), accepted)
	expectLacks(t, "why for the spammer", r.mustCtl("why", "--long", spammer.String()), accepted)
	r.expectNoWarnings()

	if os.Getenv("MXSHIELD_UPDATE_PLATFORMS") != "" {
		mustSucceed(t, os.WriteFile(filepath.Join(recordedLogs, p.name+".log"), []byte(recording.String()), 0o644))
	}
}

// TestBackupMXIsExemptWithSQL has a backup MX forward a dictionary attack to each platform that keeps its domains
// in a database. The agent does not query databases, so it takes the domain from a delivery, or from own_domains.
func TestBackupMXIsExemptWithSQL(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	ownDomains := manualExample(t, "allowlist", "own_domains:")
	for _, p := range platforms {
		if p.sqlDomains != "" {
			t.Run(p.name+"/default", func(t *testing.T) { p.runBackupMX(t, "") })
			t.Run(p.name+"/own_domains", func(t *testing.T) { p.runBackupMX(t, ownDomains) })
		}
	}
}

func (p *platform) runBackupMX(t *testing.T, ownDomains string) {
	r := p.newRig(t)
	backup := lab.Sources(lab.Attack4, 1)[0]
	r.serveDNSRecords(
		"example.org. 300 IN MX 10 mx1.example.org.",
		"example.org. 300 IN MX 20 backup.example.net.",
		"mx1.example.org. 300 IN A "+lab.MX4.String(),
		"backup.example.net. 300 IN A "+backup.String(),
	)
	r.writeConfig("big_senders: false\n" + ownDomains)

	// check looks up the domains before it returns, whereas the agent does so in the background.
	report, _ := r.runAgentCheck()
	hasDomain := strings.Contains(strings.Join(strings.Fields(report), " "), "never blocked automatically: example.org")
	if want := ownDomains != ""; hasDomain != want {
		t.Errorf("check lists example.org: %t, want %t:\n%s", hasDomain, want, report)
	}

	r.start()
	attack := lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 30, PerSession: 5}
	if ownDomains == "" {
		mustSucceed(t, p.send(r, platformMessage{client: lab.Sources(lab.Attack4, 2)[1], to: "user1", body: "hello"}))
	}

	r.eventually("the backup MX is exempt", func() bool { return r.why(backup).Decision.Never != nil })
	attack.Talk = longTimeouts
	r.runDictionaryAttack(backup, mxAddr, attack)
	r.eventually("the backup MX has reached the threshold", func() bool {
		return strings.Contains(r.why(backup).Words, "would be blocked")
	})
	r.expectNoBlockEntry("after the attack", backup)
	mustSucceed(t, p.send(r, platformMessage{client: backup, to: "user2", body: "hello"}))
	r.awaitQuietLog() // a content filter may still be passing the message on
}

// awaitQuietLog returns the mail log once it has not grown for two seconds.
func (r *rig) awaitQuietLog() (log string) {
	changedAt := time.Now()
	r.eventually("the mail log is quiet", func() bool {
		if current := readFile(r.t, r.mta.LogPath()); current != log {
			log = current
			changedAt = time.Now()
		}
		return time.Since(changedAt) > 2*time.Second
	})
	return log
}
