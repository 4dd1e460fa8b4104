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

// A reloadableAgent is a complete in-process agent in dry-run mode whose config file the test can change.
type reloadableAgent struct {
	t            *testing.T
	dir          string
	resolverAddr string // address of the mock resolver
	log          agenttest.LogBuffer
}

func (r *reloadableAgent) path(name string) string { return filepath.Join(r.dir, name) }

func (r *reloadableAgent) writeConfig(more string) {
	r.t.Helper()
	text := fmt.Sprintf("logs: [{file: %s}]\nbig_senders: false\ninterfaces: [nosuch0]\ndns: {resolvers: [\"%s\"]}\nstate: %s\nsocket: %s\npins: %s\n%s\n", r.path("mail.log"), r.resolverAddr, r.path("state.db"), r.path("sock"), r.path("pins"), more)
	if err := os.WriteFile(r.path("mxshield.yaml"), []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
}

func (r *reloadableAgent) start(more string) {
	r.t.Helper()
	if err := os.WriteFile(r.path("mail.log"), nil, 0o600); err != nil {
		r.t.Fatal(err)
	}
	r.writeConfig(more)
	conf := newConfigFile(r.path("mxshield.yaml"), true)
	cfg, err := conf.loadForStart()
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
	r.await("the agent is running", func(*control.Status) bool {
		return strings.Contains(r.log.String(), `msg="agent started"`)
	})
}

func (r *reloadableAgent) reload(more string) {
	r.t.Helper()
	r.writeConfig(more)
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
		r.t.Fatal(err)
	}
}

func (r *reloadableAgent) await(what string, ok func(*control.Status) bool) {
	r.t.Helper()
	c := control.NewClient(r.path("sock"), 30*time.Second)
	agenttest.Eventually(r.t, what, func() bool {
		var s control.Status
		return c.Get(context.Background(), "/v1/status", nil, &s) == nil && ok(&s)
	})
}

// logUnknownRecipients logs n unknown recipients from source. Each # in to is replaced with a counter.
func (r *reloadableAgent) logUnknownRecipients(to string, source string, n int) {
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

func (r *reloadableAgent) decidingRule(a string) (rule block.Rule) {
	r.t.Helper()
	var w control.Why
	if err := control.NewClient(r.path("sock"), 30*time.Second).Get(context.Background(), "/v1/why", map[string][]string{"prefix": {a}}, &w); err != nil {
		return "" // the agent is restarting
	}
	return w.Decision.Rule
}

// A reload must apply the allowlist, spamtraps and limits, and name the keys that need a restart. If the agent cannot
// start with the new config, it must continue with the old one.
func TestReloadAppliesConfigOrRollsBack(t *testing.T) {
	_, resolver, _ := resolvetest.Serve(t)
	r := &reloadableAgent{t: t, dir: t.TempDir(), resolverAddr: resolver.Servers()[0].String()}
	const dry = "dry_run: true\n"
	r.start(dry)
	r.reload(dry + "traps: [honeypot@example.org]\nallow: [\"domain:partner.test\", 198.18.9.0/24]\nown_domains: [example.org]\nmetrics: 127.0.0.1:19725\n")
	r.await("the domain is allowlisted", func(s *control.Status) bool {
		return len(s.Senders) == 1 && s.Senders[0].Rule == "domain:partner.test"
	})
	agenttest.Eventually(t, "the config is reloaded", func() bool {
		return strings.Contains(r.log.String(), "config reloaded")
	})
	for _, want := range []string{"applied: traps, allow, allow (DNS-based entries or big_senders), own_domains", "restart required (blocks stay in force): metrics"} {
		if !strings.Contains(r.log.String(), want) {
			t.Errorf("the log does not contain %q", want)
		}
	}
	r.await("the status names the key that needs a restart", func(s *control.Status) bool {
		return slices.ContainsFunc(s.Warnings, func(w string) bool {
			return strings.Contains(w, "are not in effect: metrics")
		})
	})
	r.logUnknownRecipients("honeypot@example.org", "198.18.0.1", 1)
	agenttest.Eventually(t, "the spamtrap causes a block", func() bool {
		return r.decidingRule("198.18.0.1") == block.RuleBlock
	})

	// Changing the limits requires a restart within the process, which must not lose any state.
	r.reload(dry + "limits: {syn_per_source: 5}\n")
	agenttest.Eventually(t, "the agent has restarted", func() bool {
		return strings.Count(r.log.String(), `msg="agent started"`) == 2
	})
	r.await("the allowlist entry is removed", func(s *control.Status) bool {
		return len(s.Senders) == 0 && s.PID == os.Getpid()
	})
	if rule := r.decidingRule("198.18.0.1"); rule != block.RuleBlock {
		t.Errorf("rule after the restart = %s, want a block", rule)
	}
	r.logUnknownRecipients("user#@example.org", "198.18.0.2", 25)
	agenttest.Eventually(t, "the agent reads new log lines", func() bool {
		return r.decidingRule("198.18.0.2") == block.RuleBlock
	})

	// The eBPF program cannot be loaded, because the pin directory is a regular file. The interface does not exist
	// either.
	if err := os.WriteFile(r.path("pins"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r.reload("dry_run: false\n")
	r.await("the agent stays in dry-run mode and warns", func(s *control.Status) bool {
		return s.DryRun && slices.ContainsFunc(s.Warnings, func(w string) bool {
			return strings.Contains(w, "could not start with the reloaded config")
		})
	})
	r.await("the status reports the unapplied change", func(s *control.Status) bool {
		return slices.ContainsFunc(s.Warnings, func(w string) bool {
			return strings.Contains(w, "dry_run") && strings.Contains(w, "systemctl reload")
		})
	})
}

func TestReloadChangesOnlyReloadableKeys(t *testing.T) {
	t.Parallel()
	running := config.Default()
	cfg, err := config.Parse("test", []byte(`{interfaces: [eth9], attach: tcx, block: {for: 1h}, traps: [a@example.org], allow: [192.0.2.0/24, "host:a.test"], own_domains: [b.test], dry_run: true, limits: {syn_total: 9}, dns: {lists: [{zone: zen.spamhaus.org}], own: [192.0.2.1]}, state: /x}`))
	if err != nil {
		t.Fatal(err)
	}
	next := running.Reloaded(cfg)
	reload, left := running.SplitChanges(cfg)
	if want := []string{"interfaces", "attach", "block", "dns.own", "state"}; !slices.Equal(left, want) || len(reload) != 7 {
		t.Errorf("keys that need a restart = %s, want %s", left, want)
	}
	if len(running.Allow) > 0 || running.DNS.Lists != nil || !slices.Contains(next.Allow, cfg.Allow[0]) || next.Allow[0].Prefix != netip.MustParsePrefix("192.0.2.0/24") {
		t.Errorf("%+v", running)
	}
}

func TestDescribeReload(t *testing.T) {
	t.Parallel()
	for want, keys := range map[string][2][]string{
		"config reloaded; no changes":                                       {},
		"config reloaded; applied: traps, allow":                            {{"traps", "allow"}, nil},
		"config reloaded; restart required (blocks stay in force): metrics": {nil, {"metrics"}},
	} {
		if got := describeReload(keys[0], keys[1]); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
