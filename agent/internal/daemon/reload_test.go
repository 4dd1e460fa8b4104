package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
)

// reloaded is a whole agent in a dry run, whose config the test changes.
type reloaded struct {
	t   *testing.T
	dir string
	dns string // the resolver, a mock
	log agenttest.LogBuffer
}

func (r *reloaded) path(name string) string { return filepath.Join(r.dir, name) }

func (r *reloaded) configure(more string) {
	r.t.Helper()
	text := fmt.Sprintf("logs: [{file: %s}]\nbig_senders: false\ninterfaces: [nosuch0]\ndns: {resolvers: [\"%s\"]}\nstate: %s\nsocket: %s\npins: %s\n%s\n", r.path("mail.log"), r.dns, r.path("state.db"), r.path("sock"), r.path("pins"), more)
	if err := os.WriteFile(r.path("mxshield.yaml"), []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
}

func (r *reloaded) start(more string) {
	r.t.Helper()
	if err := os.WriteFile(r.path("mail.log"), nil, 0o600); err != nil {
		r.t.Fatal(err)
	}
	r.configure(more)
	conf := newConfFile(r.path("mxshield.yaml"), true)
	cfg, err := conf.start()
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- serve(ctx, cfg, conf, slog.New(slog.NewTextHandler(&r.log, nil))) }()
	r.t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			r.t.Error(err)
		}
	})
	r.await("it runs", func(*control.Status) bool { return strings.Contains(r.log.String(), "msg=running") })
}

func (r *reloaded) reload(more string) {
	r.t.Helper()
	r.configure(more)
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
		r.t.Fatal(err)
	}
}

func (r *reloaded) await(what string, ok func(*control.Status) bool) {
	r.t.Helper()
	c := control.NewClient(r.path("sock"), 30*time.Second)
	agenttest.Eventually(r.t, what, func() bool {
		var s control.Status
		return c.Get(context.Background(), "/v1/status", nil, &s) == nil && ok(&s)
	})
}

// writes makes a source try n unknown recipients. In to, each # stands for a number.
func (r *reloaded) writes(to string, source string, n int) {
	r.t.Helper()
	f, err := os.OpenFile(r.path("mail.log"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		r.t.Fatal(err)
	}
	defer f.Close()
	for i := range n {
		if _, err := fmt.Fprintf(f, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<%[3]s> proto=ESMTP helo=<h>\n",
			time.Now().UTC().Format("2006-01-02T15:04:05.000000Z"), source, strings.ReplaceAll(to, "#", fmt.Sprint(i))); err != nil {
			r.t.Fatal(err)
		}
	}
}

func (r *reloaded) rule(a string) (rule block.Rule) {
	r.t.Helper()
	var w control.Why
	if err := control.NewClient(r.path("sock"), 30*time.Second).Get(context.Background(), "/v1/why", map[string][]string{"prefix": {a}}, &w); err != nil {
		return "" // the agent is starting again
	}
	return w.Decision.Rule
}

// TestReload: a reload changes allows, traps and limits. It names the keys that need a restart. If the agent cannot start with
// the new config, it continues with the old one.
func TestReload(t *testing.T) {
	_, resolver, _ := resolvetest.Serve(t)
	r := &reloaded{t: t, dir: t.TempDir(), dns: resolver.Servers()[0].String()}
	const dry = "dry_run: true\n"
	r.start(dry)
	r.reload(dry + "traps: [honeypot@example.org]\nallow: [\"domain:partner.test\", 198.18.9.0/24]\nown_domains: [example.org]\nmetrics: 127.0.0.1:19725\n")
	r.await("the name is allowed", func(s *control.Status) bool { return len(s.Senders) == 1 && s.Senders[0].Rule == "domain:partner.test" })
	agenttest.Eventually(t, "the traps have changed", func() bool { return strings.Contains(r.log.String(), "reloaded the config") })
	for _, says := range []string{"taken over: traps, allow, allow (spf:, domain:, host:), own_domains", "waits for a restart, which opens no gap: metrics"} {
		if !strings.Contains(r.log.String(), says) {
			t.Errorf("it does not say %q", says)
		}
	}
	r.await("status names what waits", func(s *control.Status) bool {
		return slices.ContainsFunc(s.Warnings, func(w string) bool { return strings.Contains(w, "differs from the running one: metrics") })
	})
	r.writes("honeypot@example.org", "198.18.0.1", 1)
	agenttest.Eventually(t, "the trap catches", func() bool { return r.rule("198.18.0.1") == block.RuleBlock })

	// Limits need another start within the process. Nothing is lost.
	r.reload(dry + "limits: {syn_per_source: 5}\n")
	agenttest.Eventually(t, "it has started anew", func() bool { return strings.Count(r.log.String(), "msg=running") == 2 })
	r.await("the allow is gone", func(s *control.Status) bool { return len(s.Senders) == 0 && s.PID == os.Getpid() })
	if rule := r.rule("198.18.0.1"); rule != block.RuleBlock {
		t.Errorf("after the new start: %s", rule)
	}
	r.writes("user#@example.org", "198.18.0.2", 25)
	agenttest.Eventually(t, "it reads on", func() bool { return r.rule("198.18.0.2") == block.RuleBlock })

	// The pins cannot be in a file, so the shield cannot start. The interface does not exist either.
	if err := os.WriteFile(r.path("pins"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r.reload("dry_run: false\n")
	r.await("it goes on in a dry run, and says so", func(s *control.Status) bool {
		return s.DryRun && slices.ContainsFunc(s.Warnings, func(w string) bool { return strings.Contains(w, "does not start with the reloaded config") })
	})
	r.await("the other change waits for the next reload", func(s *control.Status) bool {
		return slices.ContainsFunc(s.Warnings, func(w string) bool { return strings.Contains(w, "dry_run") && strings.Contains(w, "systemctl reload") })
	})
}

// TestReloadChangesOnlyReloadableKeys: a reload changes these keys and no others.
func TestReloadChangesOnlyReloadableKeys(t *testing.T) {
	t.Parallel()
	running := config.Default()
	cfg, err := config.Parse("test", []byte(`{interfaces: [eth9], attach: tcx, block: {for: 1h}, traps: [a@example.org], allow: [192.0.2.0/24, "host:a.test"], own_domains: [b.test], dry_run: true, limits: {syn_total: 9}, dns: {lists: [{zone: zen.spamhaus.org}], own: [192.0.2.1]}, state: /x}`))
	if err != nil {
		t.Fatal(err)
	}
	next := takeOver(running, cfg)
	left := next.Differs(cfg)
	if want := []string{"interfaces", "attach", "block", "dns.own", "state"}; !slices.Equal(left, want) || slices.ContainsFunc(left, reloadable) {
		t.Errorf("these wait for a restart: %s, want %s", left, want)
	}
	if len(running.Allow) > 0 || running.DNS.Lists != nil || !slices.Contains(next.Allow, cfg.Allow[0]) || next.Allow[0].Prefix != netip.MustParsePrefix("192.0.2.0/24") {
		t.Errorf("%+v", running)
	}
}
