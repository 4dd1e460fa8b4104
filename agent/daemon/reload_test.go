package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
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
	const format = `logs: [{file: %[1]s/mail.log}]
big_senders: false
interfaces: [nosuch0]
dns: {resolvers: [%[2]q]}
state: %[1]s/state.db
socket: %[1]s/sock
pins: %[1]s/pins
`
	writeFile(r.t, r.path("mxshield.yaml"), fmt.Sprintf(format, r.dir, r.resolverAddr)+more)
}

// startReloadableAgent starts an agent with a minimal config and the keys in more. It runs until the test ends.
func startReloadableAgent(t *testing.T, more string) *reloadableAgent {
	t.Helper()
	_, resolver, _ := resolvetest.Serve(t)
	r := &reloadableAgent{t: t, dir: t.TempDir(), resolverAddr: resolvetest.Addr(resolver).String()}
	writeFile(r.t, r.path("mail.log"), "")
	r.writeConfig(more)
	conf := newConfigFile(r.path("mxshield.yaml"), true)
	conf.backupPath = r.path(backupName)
	cfg := mustLoad(r.t, conf)

	log := slog.New(slog.NewTextHandler(&r.log, nil))
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- serve(ctx, cfg, conf, log, func() {}, nil) }()
	r.t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			r.t.Errorf("serve = %v, want a clean stop", err)
		}
		if strings.Contains(r.log.String(), "in force") {
			r.t.Errorf("the log says that blocks are in force, want no such claim in a dry run:\n%s", r.log.String())
		}
	})

	r.await("the agent is running", func(*control.Status) bool {
		return strings.Contains(r.log.String(), `msg="agent started"`)
	})
	return r
}

// reload replaces the additional keys of the config with more, and sends SIGHUP.
func (r *reloadableAgent) reload(more string) {
	r.t.Helper()
	r.writeConfig(more)
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
		r.t.Fatal(err)
	}
}

// awaitWarning waits until the status has a warning that contains all of the parts.
func (r *reloadableAgent) awaitWarning(parts ...string) {
	r.t.Helper()
	hasAllParts := func(warning string) bool {
		for _, part := range parts {
			if !strings.Contains(warning, part) {
				return false
			}
		}
		return true
	}

	r.await(fmt.Sprintf("the status has a warning with %q", parts), func(s *control.Status) bool {
		return slices.ContainsFunc(s.Warnings, hasAllParts)
	})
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
	const format = "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s>: " +
		"Recipient address rejected: User unknown in virtual mailbox table; " +
		"from=<s@example.net> to=<%[3]s> proto=ESMTP helo=<h>\n"
	for i := range n {
		now := time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")
		recipient := strings.ReplaceAll(to, "#", fmt.Sprint(i))
		appendFile(r.t, r.path("mail.log"), fmt.Sprintf(format, now, source, recipient))
	}
}

func (r *reloadableAgent) decidingRule(addr string) block.Rule {
	var why control.Why
	client := control.NewClient(r.path("sock"), 30*time.Second)
	if err := client.Get(context.Background(), "/v1/why", url.Values{"prefix": {addr}}, &why); err != nil {
		return "" // the agent is restarting
	}
	return why.Decision.Rule
}

// A reload must apply the allowlist, spamtraps and limits, and name the keys that need a restart. If the agent cannot
// start with the new config, it must continue with the old one.
func TestReloadAppliesConfigOrRollsBack(t *testing.T) {
	const dry = "dry_run: true\n"
	agent := startReloadableAgent(t, dry)

	// All of these keys but metrics take effect at once.
	agent.reload(dry + `traps: [honeypot@example.org]
allow: ["domain:partner.test", 198.18.9.0/24]
own_domains: [example.org]
metrics: 127.0.0.1:19725
`)
	agent.await("the domain is allowlisted", func(s *control.Status) bool {
		return len(s.Senders) == 1 && s.Senders[0].Rule == "domain:partner.test"
	})
	agenttest.Eventually(t, "the config is reloaded", func() bool {
		return strings.Contains(agent.log.String(), "config reloaded")
	})
	wantContains(t, "log", agent.log.String(),
		"applied: traps, allow, allow (DNS-based entries or big_senders), own_domains",
		"restart required (blocks are kept): metrics")

	agent.awaitWarning("are not in effect: metrics")

	agent.logUnknownRecipients("honeypot@example.org", "198.18.0.1", 1)
	agenttest.Eventually(t, "the spamtrap causes a block", func() bool {
		return agent.decidingRule("198.18.0.1") == block.RuleBlock
	})

	// Changing the limits requires a restart within the process, which must not lose any state.
	agent.reload(dry + "limits: {syn_per_source: 5}\n")
	agenttest.Eventually(t, "the agent has restarted", func() bool {
		return strings.Count(agent.log.String(), `msg="agent started"`) == 2
	})
	agent.await("the allowlist entry is removed", func(s *control.Status) bool {
		return len(s.Senders) == 0 && s.PID == os.Getpid()
	})
	if rule := agent.decidingRule("198.18.0.1"); rule != block.RuleBlock {
		t.Errorf("rule after the restart = %s, want a block", rule)
	}

	agent.logUnknownRecipients("user#@example.org", "198.18.0.2", 25)
	agenttest.Eventually(t, "the agent reads new log lines", func() bool {
		return agent.decidingRule("198.18.0.2") == block.RuleBlock
	})

	// The eBPF program cannot be loaded, because the pin directory is a regular file. The interface does not exist
	// either.
	writeFile(t, agent.path("pins"), "")
	agent.reload("dry_run: false\n")
	agent.awaitWarning("could not start with the reloaded config")
	agent.await("the agent stays in dry-run mode", func(s *control.Status) bool { return s.DryRun })
	agent.awaitWarning("dry_run", "systemctl reload")
}

// A rollback keeps the earlier reloads. The backup has the last file that was wholly in effect.
func TestRollbackAndBackupKeepLastWorkingConfig(t *testing.T) {
	const working = "dry_run: true\nallow: [198.18.9.0/24]\n"
	agent := startReloadableAgent(t, "dry_run: true\n")
	agent.reload(working)
	backupIsWorking := func() bool {
		backup, _ := os.ReadFile(agent.path(backupName))
		return strings.HasSuffix(string(backup), working)
	}
	agenttest.Eventually(t, "the reload has updated the backup", backupIsWorking)

	agent.reload(working + "metrics: 127.0.0.1:19725\n")
	agenttest.Eventually(t, "the agent has read the file", func() bool {
		return strings.Contains(agent.log.String(), "restart required")
	})
	agent.awaitWarning("are not in effect: metrics")
	if !backupIsWorking() {
		t.Error("the backup has a change that needs a restart")
	}

	writeFile(t, agent.path("pins"), "") // the eBPF program cannot be loaded
	agent.reload("dry_run: false\n")
	agent.awaitWarning("could not start with the reloaded config")
	if rule := agent.decidingRule("198.18.9.1"); rule != block.RuleConfig {
		t.Errorf("rule after the rollback = %s, want the allowlist entry of the earlier reload", rule)
	}
	if !backupIsWorking() {
		t.Error("the backup has the file that was rolled back")
	}
}

// A reload opens no logs. So an agent that has started without a usable config stays CRITICAL, even in a dry run and
// after it has constructed its components again.
func TestFrozenAgentStaysCriticalAfterReload(t *testing.T) {
	t.Setenv("STATE_DIRECTORY", t.TempDir())
	t.Setenv("MXSHIELD_CONTAINER", "mxshield")
	agent := startReloadableAgent(t, "dry_run: true\nno_such_key: 1\n")
	isCritical := func(s *control.Status) bool {
		health, _ := s.Health()
		return s.Frozen && health == control.HealthCritical
	}
	agent.await("the agent is CRITICAL", isCritical)

	agent.reload("dry_run: true\nlimits: {syn_per_source: 5}\n")
	agenttest.Eventually(t, "the agent has restarted", func() bool {
		return strings.Count(agent.log.String(), `msg="agent started"`) == 2
	})
	agent.await("the agent is still CRITICAL", isCritical)
}

func TestReloadChangesOnlyReloadableKeys(t *testing.T) {
	t.Parallel()
	running := config.Default()
	cfg, err := config.Parse("test", []byte(`interfaces: [eth9]
attach: tcx
block: {for: 1h}
traps: [a@example.org]
allow: [192.0.2.0/24, "host:a.test"]
own_domains: [b.test]
dry_run: true
limits: {syn_total: 9}
dns: {lists: [{zone: zen.spamhaus.org}], own: [192.0.2.1]}
state: /x
`))
	if err != nil {
		t.Fatal(err)
	}

	next := running.Reloaded(cfg)
	reload, restart := running.SplitChanges(cfg)

	if want := []string{"interfaces", "attach", "block", "dns.own", "state"}; !slices.Equal(restart, want) {
		t.Errorf("keys that need a restart = %s, want %s", restart, want)
	}
	wantReload := []string{
		"traps", "allow", "allow (DNS-based entries or big_senders)", "dns.lists", "own_domains", "limits", "dry_run",
	}
	if !slices.Equal(reload, wantReload) {
		t.Errorf("keys that a reload applies = %q, want %q", reload, wantReload)
	}

	// Reloaded returns a copy, and leaves the running config unchanged.
	if len(running.Allow) > 0 {
		t.Errorf("the running config has the allowlist %v, want none", running.Allow)
	}
	if running.DNS.Lists != nil {
		t.Errorf("the running config has the DNSBLs %v, want none", running.DNS.Lists)
	}
	if !slices.Equal(next.Allow, cfg.Allow) {
		t.Errorf("the reloaded allowlist = %v, want %v", next.Allow, cfg.Allow)
	}
	wantAllowed(t, next, "192.0.2.0/24")
}

func TestDescribeReload(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		applied, needRestart []string
		want                 string
	}{
		{want: "config reloaded; no changes"},
		{applied: []string{"traps", "allow"}, want: "config reloaded; applied: traps, allow"},
		{needRestart: []string{"metrics"}, want: "config reloaded; restart required (blocks are kept): metrics"},
	} {
		if got := describeReload(tt.applied, tt.needRestart); got != tt.want {
			t.Errorf("describeReload(%q, %q) = %q, want %q", tt.applied, tt.needRestart, got, tt.want)
		}
	}
}
