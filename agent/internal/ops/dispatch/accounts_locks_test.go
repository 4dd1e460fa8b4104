package dispatch_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
)

// The tests in this file are not parallel: a fork while a hook is being written would make it fail with ETXTBSY.

const lockedLogin = "anna@example.org"

// lockRig is an agent with account hooks that log their calls.
type lockRig struct {
	*agenttest.Agent
	t    *testing.T
	dir  string
	log  agenttest.MailLog
	sent int
}

// newLockRig returns an agent whose hooks run the given shell commands. An empty command leaves the hook unset.
func newLockRig(t *testing.T, lock, unlock string, more ...agenttest.Option) *lockRig {
	r := &lockRig{t: t, dir: t.TempDir()}
	r.Agent = agenttest.New(t, append(more, agenttest.Config(func(c *config.Config) {
		c.OwnDomains, c.Hooks.Account, c.Hooks.Unlock = []string{"example.org"}, r.writeHook("lock", lock), r.writeHook("unlock", unlock)
	}))...)
	for day := 14; day > 0; day-- {
		for i := range 5 {
			r.log.Submit(time.Now().AddDate(0, 0, -day), lockedLogin, "203.0.113.7", fmt.Sprintf("friend%d@example.net", i), true)
		}
	}
	r.ProcessLog(&r.log)
	return r
}

func (r *lockRig) writeHook(name, command string) (path string) {
	if command == "" {
		return ""
	}
	path = filepath.Join(r.dir, name)
	if err := os.WriteFile(path, fmt.Appendf(nil, "#!/bin/sh\necho %s \"$1\" >>%s/calls\n%s\n", name, r.dir, command), 0o755); err != nil {
		r.t.Fatal(err)
	}
	return path
}

func (r *lockRig) sendSpam(login string) {
	for i := range 50 {
		r.sent++
		r.log.Submit(time.Now(), login, fmt.Sprintf("198.51.%d.9", 100+i%7), fmt.Sprintf("r%d@example.net", r.sent), i%5 > 1)
	}
	r.ProcessLog(&r.log)
}

// runHooks runs the queued hook calls, and returns all calls so far.
func (r *lockRig) runHooks() string {
	stop := agenttest.Go(r.t, r.Alerts.Notifier.Run)
	agenttest.Eventually(r.t, "the hooks have run", func() bool {
		return !slices.ContainsFunc(r.Alerts.Notifier.States(), func(s notify.ChannelState) bool { return s.Waiting > 0 })
	})
	stop()
	calls, _ := os.ReadFile(filepath.Join(r.dir, "calls")) // missing if no hook has run
	return string(calls)
}

func (r *lockRig) restart() {
	r.Commit(r.t)
	r.Agent = r.Restart(r.t)
}

func (r *lockRig) clear(want string) {
	r.t.Helper()
	if done, err := r.Server.ClearAccount("root", lockedLogin, false); err != nil || !strings.Contains(done.Words, want) {
		r.t.Errorf("clear: %q, %v; want %q", done.Words, err, want)
	}
}

// expectState checks the lock state in the list of accounts that need attention, and that the status, the alert and the
// answer to `why` claim a lock exactly if there is one.
func (r *lockRig) expectState(want string) {
	r.t.Helper()
	list, _ := r.Server.Accounts("")
	got := ""
	if len(list.Accounts) > 0 {
		got = list.Accounts[0].Cases[0].LockState()
	}
	answer, err := r.Server.Ask(r.t.Context(), "Anna@example.org")
	if got != want || err != nil || answer.Lock != want {
		r.t.Errorf("lock state %q, in the answer %q, %v; want %q", got, answer.Lock, err, want)
	}
	warnings := map[string]string{}
	r.Accounts.Status(nil, warnings)
	alert := ""
	for _, a := range r.Alerts.CompromisedAlerts() {
		alert += a.Text + a.Hint + a.Topic.Impact
	}
	locked := want == control.LockConfirmed
	for _, text := range []string{fmt.Sprint(warnings), alert, answer.Words} {
		if strings.Contains(text, "was locked by account_hook") != locked || locked && (strings.Contains(text, "lock it") && !strings.Contains(text, "unlocks it") || strings.Contains(text, "sending mail")) {
			r.t.Errorf("in state %q: %s", want, text)
		}
	}
}

func TestLockIsClaimedOnlyIfHookReportsIt(t *testing.T) {
	for hook, want := range map[string]string{
		"":                        "",
		"echo locked":             control.LockConfirmed,
		"seq 5000; printf locked": control.LockConfirmed,
		"true":                    control.LockUnconfirmed,
		"echo not locked":         control.LockUnconfirmed,
		"echo locked; exit 1":     control.LockFailed,
	} {
		t.Run(hook, func(t *testing.T) {
			r := newLockRig(t, hook, "")
			r.sendSpam(lockedLogin)
			r.expectState("")
			r.runHooks()
			r.expectState(want)
			r.restart()
			r.expectState(want)

			r.Accounts.Tick(time.Now().AddDate(0, 0, 10))
			if open := len(r.Logins.OpenCases(control.CaseHacked, time.Time{})) == 1; open != (want == control.LockConfirmed) {
				t.Fatalf("open after the alarm has ended: %v", open)
			} else if open {
				r.clear("stays locked")
			}
			r.expectState("")
		})
	}
}

func TestFailedUnlockCanBeRepeated(t *testing.T) {
	r := newLockRig(t, "echo locked", "exit 1")
	r.sendSpam("Anna@example.org")
	r.runHooks()
	r.clear("unlock_hook is unlocking")
	r.runHooks()
	r.restart()
	r.expectState(control.LockUnlockFailed)
	r.writeHook("unlock", "true")
	r.clear("unlock_hook is unlocking")
	if got, want := r.runHooks(), "lock Anna@example.org\nunlock Anna@example.org\nunlock Anna@example.org\n"; got != want {
		t.Errorf("calls %q, want %q", got, want)
	}
	r.expectState("")
}

func TestUnlockDoesNotOvertakeLock(t *testing.T) {
	r := newLockRig(t, `sleep 0.1; echo done >>"${0%/*}/calls"; echo locked`, "true")
	r.sendSpam(lockedLogin)
	r.clear("closed")
	if got, want := r.runHooks(), "lock anna@example.org\ndone\nunlock anna@example.org\n"; got != want {
		t.Errorf("calls %q, want %q", got, want)
	}
	r.expectState("")
}

func TestHooksRunForAllNamesOfAccount(t *testing.T) {
	r := newLockRig(t, "echo locked", "true")
	for day := 3; day > 0; day-- {
		r.log.Login(time.Now().AddDate(0, 0, -day), lockedLogin, "203.0.113.7")
		r.log.Login(time.Now().AddDate(0, 0, -day), "anna", "203.0.113.7")
	}
	r.sendSpam(lockedLogin)
	r.runHooks()
	r.expectState(control.LockConfirmed)
	r.clear("closed")
	if got, want := r.runHooks(), "lock anna@example.org\nlock anna\nunlock anna@example.org\nunlock anna\n"; got != want {
		t.Errorf("calls %q, want %q", got, want)
	}
}

func TestLoginAfterLockEndsClaim(t *testing.T) {
	r := newLockRig(t, "echo locked", "true")
	r.sendSpam(lockedLogin)
	r.runHooks()
	lockedAt := time.Now().Add(-time.Hour)
	r.Logins.RecordLock(lockedLogin, control.LockConfirmed, lockedAt)
	r.log.Login(lockedAt.Add(10*time.Second), lockedLogin, "198.51.100.9") // in a session that was already open
	r.log.FailedLogin(time.Now(), lockedLogin, "198.51.100.9")
	r.log.Login(time.Now(), "berta@example.org", "198.51.100.9")
	r.ProcessLog(&r.log)
	r.expectState(control.LockConfirmed)

	r.log.Login(time.Now(), lockedLogin, "203.0.113.7")
	r.ProcessLog(&r.log)
	r.restart()
	r.expectState(control.LockUsed)

	// The incident is still open when a new alarm is raised.
	r.Accounts.Anomalies().ClearAlarm(time.Now(), false, lockedLogin)
	r.sendSpam(lockedLogin)
	r.runHooks()
	r.expectState(control.LockConfirmed)
}

func TestAlertWaitsForAccountHook(t *testing.T) {
	texts := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		var m struct{ Event, Text string }
		if json.NewDecoder(req.Body).Decode(&m) == nil && m.Event == "hacked" {
			texts <- m.Text
		}
	}))
	defer server.Close()
	r := newLockRig(t, "echo locked", "", agenttest.Config(func(c *config.Config) { c.Notify.Webhook = server.URL }))
	now := time.Now()
	r.sendSpam(lockedLogin)
	r.Alerts.Collect(r.AlertSources(), now)
	r.runHooks()
	r.Alerts.Collect(r.AlertSources(), time.Now())
	r.runHooks()
	if len(texts) != 1 {
		t.Fatalf("%d alerts, want 1", len(texts))
	}
	if text := <-texts; !strings.Contains(text, "It was locked by account_hook") || strings.Contains(text, "keep sending") {
		t.Errorf("alert: %s", text)
	}
}
