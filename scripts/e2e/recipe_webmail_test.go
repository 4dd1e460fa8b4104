//go:build linux

package e2e

import (
	"encoding/base64"
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestWebmailOnlyRecipe restricts an account to webmail and ends the restriction, on a host that also has the account
// hooks and an authentication cache.
func TestWebmailOnlyRecipe(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, tt := range []struct {
		version string
		kind    lab.Kind
		passdb  string // first line of the example
	}{
		{"2.3", lab.KindDovecot, "passdb {"},
		{"2.4", lab.KindDovecot24, "passdb webmail-only {"},
	} {
		t.Run("Dovecot "+tt.version, func(t *testing.T) {
			options := lab.Options{Mailboxes: true, Extra: "auth_cache_size = 1M\n"}
			d := daemon{kind: tt.kind, logPath: syslogLog, options: options}
			r := d.newRig(t)
			h := accountHookHost{r, r.mta.(*lab.Postfix)}
			h.sh(addRecipeAccountScript)
			h.installHooks(tt.version)

			h.sh("umask 077\n" + manualExample(t, "recipes", "touch /etc/dovecot/"))
			h.sh(`printf %s "$1" >/etc/dovecot/conf.d/01-webmail-only.conf`, manualExample(t, "recipes", tt.passdb))
			h.sh(manualExample(t, "recipes", "doveadm reload"))
			h.testWebmailOnly()
			h.expectPrivateList("/etc/dovecot/webmail-only")
		})
	}
}

// recipeAccount is the account in the examples of recipes.md.
const recipeAccount = "anna@example.org"

const addRecipeAccountScript = "echo '" + recipeAccount + ":{PLAIN}secret' >>/etc/dovecot/users"

// deliverScript delivers a message to the account $1, and looks the account up as the other delivery services do.
const deliverScript = `doveadm auth cache flush
printf 'Subject: Hello\n\nHello.\n' | /usr/lib/dovecot/dovecot-lda -d "$1"
for service in lmtp quota-status; do
	doveadm auth cache flush
	doveadm user -u -x service=$service -x protocol=$service "$1"
done`

func (h accountHookHost) testWebmailOnly() {
	t := h.t
	const webmailOnly = "IPv4 webmail IMAP, IPv4 webmail SMTP, IPv6 webmail IMAP, IPv6 webmail SMTP"
	const everything = "IPv4 remote IMAP, IPv4 remote SMTP, IPv6 remote IMAP, IPv6 remote SMTP, " + webmailOnly
	expectAccess := func(login, want string) {
		t.Helper()
		if got := h.workingLogins(login); got != want {
			t.Errorf("%s can use %q, want %q", login, got, want)
		}
	}
	hasFullAccess := func() bool { return h.workingLogins(recipeAccount) == everything }
	h.eventually("the account has full access", hasFullAccess)

	awaitClose := h.openIMAPSession(recipeAccount)
	h.sh(manualExample(t, "recipes", "echo "+recipeAccount))
	awaitClose()
	expectAccess(recipeAccount, webmailOnly)
	expectAccess(strings.ToUpper(recipeAccount), webmailOnly)
	expectAccess("user2@example.org", everything)

	// Neither the restriction nor a lock stops incoming mail.
	h.sh(deliverScript, recipeAccount)
	h.lock(recipeAccount)
	h.sh(deliverScript, recipeAccount)
	expectAccess(recipeAccount, "")
	h.sh(`/unlock-account "$1"`, recipeAccount)

	h.sh(manualExample(t, "recipes", "sed -i"))
	h.eventually("the account has full access again", hasFullAccess)
}

// workingLogins tries IMAP and SMTP from a remote client and from the webmail host, and lists those that succeed.
func (h accountHookHost) workingLogins(login string) string {
	loopback := netip.MustParseAddr("127.0.0.1")
	imap := lab.MailboxOptions{Talk: longTimeouts, Attempts: 1, Users: []string{login}, Password: "secret"}

	var working []string
	for _, client := range []struct {
		name     string
		host     *lab.Host
		from, to netip.Addr
	}{
		{"IPv4 remote", h.topology.Net, lab.Legitimate4, lab.MX4},
		{"IPv6 remote", h.topology.Net, lab.Legitimate6, lab.MX6},
		{"IPv4 webmail", h.host, loopback, loopback},
		{"IPv6 webmail", h.host, netip.IPv6Loopback(), netip.IPv6Loopback()},
	} {
		server := netip.AddrPortFrom(client.to, 143)
		if lab.RunMailboxBruteForce(h.t.Context(), client.host, client.from, server, imap).Accepted == 1 {
			working = append(working, client.name+" IMAP")
		}

		server = netip.AddrPortFrom(client.to, submissionAddr.Port())
		commands := []string{"EHLO client.example.net", authPlainCommand(login), "QUIT"}
		replies := lab.SendCommands(h.t.Context(), client.host, client.from, server, longTimeouts, commands)
		if len(replies) > 1 && strings.HasPrefix(replies[1], "235 ") {
			working = append(working, client.name+" SMTP")
		}
	}
	return strings.Join(working, ", ")
}

// authPlainCommand returns the SMTP command that logs in with the lab's password.
func authPlainCommand(login string) string {
	return "AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00"+login+"\x00secret"))
}
