package daemon

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// guessAccount writes that so many addresses tried the password of an account.
func (l *mailLog) guessAccount(at time.Time, login string, n int) {
	for i := range n {
		l.say(at, "submission/smtpd[7]: warning: unknown[198.18.%d.%d]: SASL LOGIN authentication failed: (reason unavailable), sasl_username=%s", i%250, 1+i/250, login)
	}
}

func (l *mailLog) logsIn(at time.Time, login, source string) {
	l.n++
	l.say(at, "submission/smtpd[7]: 4ZkR%dz: client=unknown[%s], sasl_method=PLAIN, sasl_username=%s", l.n, source, login)
}

func (d *agent) takeLog(l *mailLog) {
	var lines [][]byte
	for line := range strings.Lines(l.String()) {
		lines = append(lines, []byte(strings.TrimSpace(line)))
	}
	l.Reset()
	d.Take(&tail.Batch{Input: "file:/log", Lines: lines, Mark: []byte("1")})
}

// TestGuessedAccountFromLog: who guesses is blocked for an hour, by way of the judge: a webmail server, a sender that is allowed and whoever was let in
// are spared. The evidence does not name the account.
func TestGuessedAccountFromLog(t *testing.T) {
	const webmail, allowed, unblocked = "198.18.0.1", "198.18.1.1", "198.18.2.1"
	d := openTrapped(t, t.TempDir())
	d.Table.SetNever([]block.Never{{Prefix: netip.MustParsePrefix(allowed + "/32"), Rule: "allow"}}, time.Now())
	now := time.Now()
	if _, err := d.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(unblocked + "/32"), Kind: block.Clear, Until: now.Add(time.Hour)}, now); err != nil {
		t.Fatal(err)
	}
	var log mailLog
	for i := range 40 {
		log.logsIn(now.Add(-time.Hour), fmt.Sprintf("user%d@example.org", i), webmail)
	}
	log.logsIn(now.Add(-time.Hour), "anna@example.org", "203.0.113.7")
	log.guessAccount(now, "anna@example.org", 500)
	d.takeLog(&log)
	if n := d.Table.Count(time.Now()).Blocks; n != 500-4 { // 198.18.0.2 has more tries, because people log in from its network
		t.Errorf("%d blocks", n)
	}
	w, err := api.New(d.Office, nil, nil).Why(netip.MustParsePrefix("198.18.9.1/32"))
	if b := w.Decision.By; err != nil || b == nil || b.Cause != block.AuthBrute || b.Scope != block.ScopeAll || b.Until.Sub(now) > time.Hour+time.Second {
		t.Fatalf("%+v, %v", w.Decision, err)
	}
	if !strings.HasSuffix(w.Words, "because it tried a wrong password for an account that is being attacked") || !strings.Contains(w.Evidence.Words, "1 failed login (1 name), on an account that is guessed from about ") || strings.Contains(fmt.Sprintf("%+v %+v", w, w.Evidence), "anna") {
		t.Errorf("%+v", w)
	}
	for _, a := range []string{webmail, allowed, unblocked} {
		if d.Table.Decide(netip.MustParsePrefix(a+"/32"), time.Now()).Drop {
			t.Errorf("%s is blocked", a)
		}
	}
	warnings := map[string]string{}
	d.AccountStatus(nil, warnings)
	if !strings.Contains(warnings["accounts guessed"], "anna@example.org (from about ") {
		t.Errorf("%q", warnings)
	}
}

// TestForgetAccount: neither the agent nor its state file knows the login any more, and what others wrote about other accounts stays.
func TestForgetAccount(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	d.OpenMessenger(nil, nil)
	now := time.Now()
	var log mailLog
	log.logsIn(now, "anna@example.org", "203.0.113.7")
	log.logsIn(now, "joanna@example.org", "203.0.113.8")
	log.guessAccount(now, "anna@example.org", 200)
	log.logsIn(now, "anna@example.org", "192.0.2.7")
	d.takeLog(&log)
	d.Keeper.ByHand("root", "block", netip.MustParsePrefix("192.0.2.9/32"), "guesses anna@example.org. Not Joanna@example.org")
	d.Accounts.Hurry()
	if err := d.Keeper.SyncAll(); err != nil {
		t.Fatal(err)
	}
	desk := api.New(d.Office, nil, nil)
	if a, err := desk.Accounts("anna"); err != nil || len(a.Accounts) != 1 || len(a.Accounts[0].Cases) != 2 {
		t.Fatalf("%+v, %v", a, err)
	}
	if a := d.onDisk(t).Accounts.About("anna", now); len(a.Accounts) != 1 || a.Accounts[0].Guessed == nil {
		t.Fatalf("after a restart: %+v", a)
	}
	if done, err := desk.ForgetAccount("root", "anna"); err != nil || !strings.HasSuffix(done.Words, ": anna@example.org") {
		t.Errorf("anna@example.org stays, and he hears: %q, %v", done.Words, err)
	}
	if _, err := desk.ForgetAccount("root", "Anna@example.org"); err != nil {
		t.Fatal(err)
	}
	state, err := os.ReadFile(d.Config.State)
	if err != nil {
		t.Fatal(err)
	}
	if rest := bytes.ReplaceAll(bytes.ToLower(state), []byte("joanna@"), nil); bytes.Contains(rest, []byte("anna@")) {
		i := bytes.Index(rest, []byte("anna@"))
		t.Errorf("the state file has the name still: %q", rest[max(0, i-100):i+50])
	}
	h, err := d.Keeper.History(netip.MustParsePrefix("192.0.2.9/32"), 9)
	if err != nil || len(h) != 1 || h[0].Detail != "guesses (forgotten). Not Joanna@example.org" {
		t.Errorf("%+v, %v", h, err)
	}
	for login, want := range map[string]int{"anna": 0, "joanna": 1} {
		if a := d.onDisk(t).Accounts.About(login, now); len(a.Accounts) != want {
			t.Errorf("%s: %+v", login, a)
		}
	}
}

// TestAccountMessages: people hear that a password is guessed, and at once of a login from a new network meanwhile.
func TestAccountMessages(t *testing.T) {
	d, _, in := openTalking(t)
	now := time.Now()
	var log mailLog
	log.logsIn(now, "anna@example.org", "203.0.113.7")
	log.guessAccount(now, "anna@example.org", 100)
	log.logsIn(now, "anna@example.org", "192.0.2.7")
	d.takeLog(&log)
	d.Messenger.Look(time.Now())
	eventually(t, "the messages arrive", func() bool { return d.Messenger.Notifier.States()[0].Sent == 2 })
	in.mu.Lock()
	defer in.mu.Unlock()
	all := strings.Join(in.list, "\n")
	for _, words := range []string{"guess begins: password of an account guessed", "login begins: needs you: login from a new network", "logged in from 192.0.2.0/24"} {
		if !strings.Contains(all, words) {
			t.Errorf("%q lacks %q", all, words)
		}
	}
}

// TestManyAccountsGuessed: guesses at many accounts leave room for messages about other troubles, and the first accounts stay the same.
func TestManyAccountsGuessed(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	d.OpenMessenger(nil, nil)
	now := time.Now().Truncate(time.Second)
	guess := func(first, n int, at time.Time) {
		for i := range n {
			e := maillog.Event{Kind: maillog.AuthSuccess, Login: fmt.Appendf(nil, "user%d", first+i), Source: netip.MustParseAddr("203.0.113.7"), Time: at, Count: 1}
			d.Accounts.Note(&e, now)
			e.Kind = maillog.AuthFailure
			for j := range 90 {
				e.Source = netip.AddrFrom4([4]byte{198, 18, byte(j), 1})
				d.Accounts.Note(&e, now)
			}
		}
	}
	guess(500, 90, now.Add(-time.Minute))
	guess(0, 90, now)
	list := d.Messenger.Guessed(now)
	if len(list) != 100 || list[0].Key != "user500" {
		t.Errorf("%d troubles, the first is %+v", len(list), list[0])
	}
}

// TestGuests: another member blocks a source after one failure. Here people log in from its network, so it is not blocked until it has used up its
// tries here. Other blocks of that member hold.
func TestGuests(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	now := time.Now()
	var log mailLog
	log.logsIn(now, "anna@example.org", "203.0.113.7")
	d.takeLog(&log)
	e := func(source string, lasts time.Duration) *block.Entry {
		return &block.Entry{Origin: "mx2", Kind: block.Block, Cause: block.AuthBrute, Prefix: netip.MustParsePrefix(source), Since: now, Until: now.Add(lasts)}
	}
	for _, c := range []struct {
		entry *block.Entry
		want  bool
	}{{e("203.0.113.9/32", time.Hour), true}, {e("203.0.113.10/32", 72*time.Hour), false}, {e("198.18.0.1/32", time.Hour), false}} {
		if got := d.Guests.Welcome(c.entry, d.Accounts); got != c.want {
			t.Errorf("%s until %s: %v", c.entry.Prefix, c.entry.Until, got)
		}
	}
	d.Never.Refresh(t.Context(), false)
	log.guessAccount(now, "berta@example.org", 100)
	for range 5 {
		log.say(now, "submission/smtpd[7]: warning: unknown[203.0.113.9]: SASL LOGIN authentication failed: (reason unavailable), sasl_username=berta@example.org")
	}
	d.takeLog(&log)
	if rules := d.Guests.Rules(); len(rules) != 0 {
		t.Errorf("it has used up its tries, and still has %v", rules)
	}
	d.Never.Refresh(t.Context(), false)
	log.say(now, "submission/smtpd[7]: warning: unknown[203.0.113.9]: SASL LOGIN authentication failed: (reason unavailable), sasl_username=berta@example.org")
	d.takeLog(&log)
	if !d.Table.Decide(netip.MustParsePrefix("203.0.113.9/32"), time.Now()).Drop {
		t.Error("it is not blocked after that")
	}
}

// TestAccountsCommand: what status tells to run can be pasted into a shell, whatever name somebody has tried.
func TestAccountsCommand(t *testing.T) {
	if got := dispatch.AccountsCommand([]string{"carol+x@example.org"}); got != "mxshieldctl accounts carol+x@example.org" {
		t.Error(got)
	}
	for _, logins := range [][]string{nil, {"a", "b"}, {"a b"}, {"--all"}, {"$(reboot)"}} {
		if got := dispatch.AccountsCommand(logins); got != "mxshieldctl accounts" {
			t.Errorf("%q: %s", logins, got)
		}
	}
}
