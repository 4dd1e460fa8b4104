//go:build linux

package lab

import (
	"bytes"
	"compress/gzip"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// This file records the logs in agent/replay/testdata/recipients. The same clients send the same mail to
// each setup of Postfix, amavis and Dovecot.

var recordDir = flag.String("record", "", "directory to which the TestRecord tests write their logs")

const kindAmavis Kind = "amavis"

func init() {
	rootPackages[kindAmavis] = append([]string{"amavisd-new", "dovecot-lmtpd", "netbase"}, dovecotPackages...)
	postInstallSteps[kindAmavis] = dovecotPostInstallSteps
}

// recipientSetups names each setup by its features, which recipientOptions defines.
var recipientSetups = []string{
	"direct", "down", "smtp", "lmtp", "smtp-split", "smtp-split-slow", "lmtp-split", "smtp-down",
	"alias", "alias-table", "alias-bcc", "alias-down", "alias-smtp", "alias-lmtp-split", "alias-smtp-split",
	"alias-smtp-late", "alias-smtp-down", "alias-proxy", "alias-proxy-split", "alias-pipe",
}

const amavisConf = `
$daemon_user = $daemon_group = 'vmail';
$MYHOME = $TEMPBASE = '/var/vmail';
$myhostname = 'mx1.example.org';
@local_domains_maps = (['example.org', 'example.net']);
@bypass_virus_checks_maps = @bypass_spam_checks_maps = (1);
$bypass_decode_parts = 1;
$enable_db = $enable_dkim_verification = 0;
$do_syslog = 1;
$inet_socket_port = 10024;
$forward_method = $notify_method = 'smtp:[127.0.0.1]:10025';
`

// amavisSplitConf gives some recipients other headers, so that amavis makes a separate copy for them. Its reply
// names the copy of the first recipient, which is user10 in the order in which Postfix sends the mailing.
const amavisSplitConf = `@local_domains_maps = (new_RE(qr'^(user10|guess1?[16])@'));
@spam_tag_level_maps = @spam_tag2_level_maps = (-1);
@bypass_spam_checks_maps = @spam_scanners = ();
@blacklist_sender_maps = (1);
$final_spam_destiny = D_PASS;
$spam_quarantine_method = undef;
`

const filterServices = `lmtp unix - - n - - lmtp
amavis-smtp unix - - n - 2 smtp
amavis-lmtp unix - - n - 2 lmtp
spamassassin unix - n n - - pipe user=vmail argv=/usr/sbin/sendmail -oi -f ${sender} -- ${recipient}
127.0.0.1:10025 inet n - n - - smtpd -o receive_override_options=no_unknown_recipient_checks
`

const dovecotLMTPConf = `protocols = imap pop3 lmtp
service lmtp {
  unix_listener /var/spool/postfix/private/dovecot-lmtp {
    user = postfix
  }
}
`

const storeSocket = "/var/spool/postfix/private/dovecot-lmtp"

func recipientOptions(setup string) Options {
	main := map[string]string{
		"virtual_transport":      "lmtp:unix:private/dovecot-lmtp",
		"virtual_alias_domains":  "example.net",
		"virtual_alias_maps":     "texthash:/etc/postfix/aliases",
		"smtpd_soft_error_limit": "20",
	}
	aliases := "@example.net @example.org\n"
	for i := 1; i <= 15; i++ {
		aliases += fmt.Sprintf("team%d@example.org former%[1]d@example.org\n", i)
	}

	smtpd := "smtpd"
	amavis := amavisConf
	dovecot := dovecotLMTPConf
	for feature := range strings.SplitSeq(setup, "-") {
		switch feature {
		case "smtp", "lmtp":
			smtpd += " -o content_filter=amavis-" + feature + ":[127.0.0.1]:10024"
		case "proxy":
			smtpd += " -o smtpd_proxy_filter=127.0.0.1:10024"
		case "pipe":
			smtpd += " -o content_filter=spamassassin"
		case "late": // aliases are expanded after the filter
			smtpd += " -o receive_override_options=no_address_mappings"
		case "split":
			amavis += amavisSplitConf
		case "slow": // the copies are still queued when amavis replies
			dovecot += "service lmtp {\n  executable = /bin/sh /etc/dovecot/slow-lmtp\n}\n"
		case "bcc":
			main["always_bcc"] = userAddress(50)
		case "table": // the alias domain points to another alias domain
			main["virtual_alias_domains"] += " example.com"
			aliases = strings.Replace(aliases, "@example.org", "@example.com", 1)
			aliases += formatAliases("example.com")
		}
	}

	edit := func(files map[string]string) {
		files["conf/master.cf"] = strings.Replace(files["conf/master.cf"], "smtpd", smtpd, 1) + filterServices
		files["dovecot/slow-lmtp"] = "/bin/sleep 1; exec /usr/lib/dovecot/lmtp\n"
		files["conf/aliases"] = aliases
		files["conf/amavisd.conf"] = amavis + "1;\n"
	}
	return Options{Main: main, Syslog: "iso", Mailboxes: true, Extra: dovecot, Edit: edit}
}

// formatAliases returns an alias in the given domain for each recipient of the mailing.
func formatAliases(domain string) (table string) {
	for i := 1; i <= 40; i++ {
		table += fmt.Sprintf("user%d@%s %s\n", i, domain, userAddress(i))
	}
	return table
}

func TestRecordRecipientLogs(t *testing.T) {
	if *recordDir == "" {
		t.Skip("needs -record DIRECTORY")
	}
	testenv.Require(t, testenv.Kernel)
	root, err := Root(t.Context(), CacheDir(), kindAmavis, func(s string) { t.Log(s) })
	testenv.Require(t, testenv.Packages(err))

	for _, setup := range recipientSetups {
		t.Run(setup, func(t *testing.T) { recordSetup(t, root, setup) })
	}
}

func recordSetup(t *testing.T, root, setup string) {
	l, top := newTopology(t)
	p, err := StartPostfix(t.Context(), top.MX[0], root, filepath.Join(l.Dir(), "mta"), recipientOptions(setup))
	if err != nil {
		t.Fatal(err)
	}
	run := func(script string) {
		t.Helper()
		if _, err := p.Run("timeout", "60", "sh", "-ec", script); err != nil {
			t.Fatalf("%v\n%s", err, p.logTails())
		}
	}

	if strings.Contains(setup, "mtp") || strings.Contains(setup, "proxy") {
		run("/usr/sbin/amavisd -c /etc/postfix/amavisd.conf start")
		if err := p.awaitGreeting(t.Context(), 10024); err != nil {
			t.Fatal(err)
		}
	}
	if strings.Contains(setup, "down") {
		run("mv " + storeSocket + " " + storeSocket + ".down")
	}
	domain := "example.org"
	if strings.Contains(setup, "alias") {
		domain = "example.net"
	}

	const awaitQueue = "cd /var/spool/postfix; sleep 0.2; " +
		"while find maildrop incoming active -type f | grep -q .; do sleep 0.2; done"
	clients := Sources(Attack4, 3)
	sendToRange(t, top, clients[0], "user%d@"+domain, 1, 40)
	run(awaitQueue)
	sendToRange(t, top, clients[0], "deleted%d@"+domain, 1, 15)
	sendToRange(t, top, clients[1], "team%d@example.org", 1, 15)
	for i := range 20 {
		sendToRange(t, top, clients[2], "Name%d@"+domain, i, i)
	}
	for i := range 4 {
		sendToRange(t, top, Sources(Attack6, 1)[0], "guess%d@"+domain, 5*i+1, 5*i+5)
	}
	run(awaitQueue)

	// In an alias domain, only the mail store knows which names exist.
	if strings.Contains(setup, "down") && strings.Contains(setup, "alias") {
		run("mv " + storeSocket + ".down " + storeSocket + "; postqueue -f; sleep 2; " + awaitQueue)
	}
	saveQueueLines(t, p.LogPath(), filepath.Join(*recordDir, setup+".log.gz"))
}

// sendToRange sends one message to the recipients that format gives for the numbers from first to last.
func sendToRange(t *testing.T, top *Topology, client netip.Addr, format string, first, last int) {
	t.Helper()
	server := mx25
	if client.Is6() {
		server = mx25v6
	}
	s, err := dialSession(t.Context(), top.Net, client, server, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer s.quit()

	must := func(code int, _ string, err error) int {
		if err != nil {
			t.Fatalf("session of %s: %v", client, err)
		}
		return code
	}
	must(s.readReply())
	must(s.command("EHLO out.sender.example"))
	must(s.command("MAIL FROM:<pat@sender.example>"))
	for i := first; i <= last; i++ {
		must(s.command(fmt.Sprintf("RCPT TO:<"+format+">", i)))
	}
	if must(s.command("DATA")) == 354 {
		must(s.command("From: pat@sender.example\r\nDate: 1 Jan 2026 00:00 +0000\r\n\r\nHello\r\n."))
	}
}

// saveQueueLines compresses the MTA's lines about sessions, messages and recipients.
func saveQueueLines(t *testing.T, logPath, target string) {
	t.Helper()
	text, err := os.ReadFile(logPath)
	if err != nil {
		t.Fatal(err)
	}
	const postfix = `postfix/.*(connect from|client=|from=<|to=<|: removed)`
	lines := regexp.MustCompile(`.* (`+postfix+`|(exim|sendmail|sm-mta|smtpd)\[|courier).*\n`).FindAll(text, -1)

	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err = w.Write(bytes.Join(lines, nil))
	if err := errors.Join(err, w.Close(), os.WriteFile(target, compressed.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
}
