//go:build linux

package e2e

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestDashboardShowsReputationAndCompromisedAccounts lets a Prometheus server scrape the agent, and runs the queries of
// the abuse desk's panels.
func TestDashboardShowsReputationAndCompromisedAccounts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const own = "198.18.7.25"
	const dnsConfig = "dns: {resolvers: [127.0.0.1], own: [" + own + "], " +
		"lists: [bl.spamcop.net, score.senderscore.com]}\n"
	bounceAll := lab.Options{Main: map[string]string{"default_transport": "virtual:"}}
	r := newRig(t, bounceAll, fmt.Sprintf("metrics: %q\n", metricsAddr)+dnsConfig+noProvidersConfig)

	var isListed atomic.Bool
	r.serveDNSBLs(func(zone string, a netip.Addr) string {
		switch {
		case a.String() != own:
			return ""
		case zone == "score.senderscore.com":
			return "127.0.4.83"
		case isListed.Load():
			return "127.0.0.2"
		}
		return ""
	})
	r.start()
	awaitPanel := r.startPrometheus()

	// The reputation command finds a listing before the next scheduled check.
	r.eventually("the address is suitable", func() bool {
		return strings.Contains(r.mustCtl("reputation", own), "is suitable")
	})
	isListed.Store(true)
	expectContains(t, "reputation", r.mustCtl("reputation", own), "is not suitable")

	for i, from := range lab.Sources(lab.Attack4, 50) {
		to := []string{fmt.Sprintf("victim%d@example.net", i)}
		spam := lab.LegitimateOptions{Talk: longTimeouts, User: "user1@example.org", Password: "secret", To: to}
		r.mustDeliver(from, submissionAddr, spam)
	}

	awaitPanel("Listings of own addresses", `{zone="bl.spamcop.net"} => 1 @`)
	awaitPanel("Sender Score of own addresses", `{address="`+own+`"} => 83 @`)
	awaitPanel("Compromised accounts", "=> 1 @")

	r.awaitLogRead()
	r.mustCtl("accounts", "clear", "user1@example.org", "--fixed")
	awaitPanel("Compromised accounts", "=> 0 @")
}

// startPrometheus starts a Prometheus server that scrapes the agent every second. The returned function waits until the
// result of a panel's query, as promtool prints it, contains want.
func (r *rig) startPrometheus() (awaitPanel func(title, want string)) {
	t := r.t
	const listen = "127.0.0.1:9090"
	programs := filepath.Join(requireRootFS(t, lab.KindPromtool), "usr/bin")
	config := filepath.Join(r.dir, "prometheus.yaml")
	const format = "scrape_configs: [{job_name: mx, scrape_interval: 1s, static_configs: [{targets: [%q]}]}]\n"
	mustSucceed(t, os.WriteFile(config, fmt.Appendf(nil, format, metricsAddr), 0o644))

	server := r.host.Command(filepath.Join(programs, "prometheus"), "--config.file", config, "--log.level", "warn",
		"--storage.tsdb.path", filepath.Join(r.dir, "prometheus"), "--web.listen-address", listen)
	server.Stderr = t.Output()
	mustSucceed(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	})

	return func(title, want string) {
		t.Helper()
		query := panelQuery(t, title)
		r.eventually(fmt.Sprintf("%s returns %q", query, want), func() bool {
			cmd := r.host.Command(filepath.Join(programs, "promtool"), "query", "instant", "http://"+listen, query)
			out, err := cmd.Output()
			return err == nil && strings.Contains(string(out), want)
		})
	}
}

// panelQuery returns the query of a panel in the shipped dashboard, with all hosts selected.
func panelQuery(t *testing.T, title string) string {
	t.Helper()
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	text := readFile(t, "../../agent/ops/export/share/grafana.json")
	mustSucceed(t, json.Unmarshal([]byte(text), &dashboard))

	for _, panel := range dashboard.Panels {
		if panel.Title == title {
			return strings.ReplaceAll(panel.Targets[0].Expr, "$instance", ".*")
		}
	}
	t.Fatalf("the dashboard has no panel %q", title)
	return ""
}
