//go:build linux

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

var metricsAddr = netip.MustParseAddrPort("127.0.0.1:9725")

// fetchMetricsPage requests /metrics from within the mail host's network namespace, as a local Prometheus would.
func (r *rig) fetchMetricsPage() ([]byte, error) {
	transport := http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return r.host.Dial(ctx, netip.Addr{}, metricsAddr)
		},
	}
	client := http.Client{Transport: &transport, Timeout: waitTimeout}
	res, err := client.Get("http://" + metricsAddr.String() + "/metrics")
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()

	page, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	if err != nil || res.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s, %v", res.Status, err)
	}
	return page, nil
}

// scrapeMetrics returns the metric values. A key is the name followed by the label values, such as "mxshield_blocks
// manual ipv4". It fails the test if promlint finds a problem.
func (r *rig) scrapeMetrics() (map[string]float64, error) {
	r.t.Helper()
	page, err := r.fetchMetricsPage()
	if err != nil {
		return nil, err
	}

	problems, err := promlint.New(bytes.NewReader(page)).Lint()
	if err != nil {
		r.t.Fatal(err)
	}
	for _, p := range problems {
		r.t.Errorf("promlint on %s: %s", p.Metric, p.Text)
	}

	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(page))
	if err != nil {
		r.t.Fatal(err)
	}

	values := map[string]float64{}
	for _, family := range families {
		for _, m := range family.Metric {
			key := family.GetName()
			for _, label := range m.Label {
				key += " " + label.GetValue()
			}
			// A metric has only one of these types, and the others yield 0.
			values[key] = m.GetGauge().GetValue() + m.GetCounter().GetValue() + m.GetUntyped().GetValue()
		}
	}
	return values, nil
}

// TestMetricsMatchStatus compares the Prometheus metrics with the status of a host that is under attack, queries a
// DNSBL and has peers.
func TestMetricsMatchStatus(t *testing.T) {
	r := newRig(t, lab.Options{}, "metrics: \""+metricsAddr.String()+"\"\nbig_senders: false\n"+
		"cluster: {name: mx1, bind: \"127.0.0.1:7946\", peers: [\"127.0.0.2:7946\"]}\n"+dnsblConfig)
	r.serveDNSBLs(func(string, netip.Addr) string { return "" }) // lists nobody
	r.start()

	// Give the metrics something to count.
	src := lab.Sources(lab.Attack4, 3)
	attacker, outsider, allowed := src[0], src[1], src[2]
	r.runDictionaryAttack(attacker, mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 30, PerSession: 15})
	r.awaitBlock(attacker)
	r.mustCtl("block", "2001:db8:66::/64")
	r.mustCtl("block", "198.18.200.0/24")
	r.mustCtl("allow", "add", allowed.String())
	if !r.connectTimesOut(attacker, mxAddr) {
		t.Error("the attacker is not dropped")
	}
	r.awaitLogRead()

	// Packets such as ARP keep arriving, and Postfix may still log the end of a session, so retry until the counters do
	// not change during the scrape.
	counters := func(s control.Status) string {
		return fmt.Sprint(s.Packets, s.DNS, s.Events, s.Inputs[0].Lines, s.Ended, s.Sources, len(s.Warnings))
	}
	var s control.Status
	var have map[string]float64
	r.eventually("the status is unchanged across a scrape", func() bool {
		before := r.status()
		got, err := r.scrapeMetrics()
		if err != nil {
			return false
		}
		s = r.status()
		have = got
		return counters(before) == counters(s) && s.Inputs[0].Lag == 0
	})
	if s.Packets["drop_exact"] == 0 || s.Events["unknown_recipient"] == 0 || s.DNS.Asked == 0 {
		t.Errorf("invalid test setup, want drops, events and DNS queries: %v %v %+v", s.Packets, s.Events, s.DNS)
	}

	// The metrics agree with the status.
	for name, want := range expectedMetrics(s) {
		if got, ok := have[name]; !ok {
			t.Errorf("the metric %s is missing", name)
		} else if got != want {
			t.Errorf("%s = %v, want %v", name, got, want)
		}
	}
	for counter := range s.Cluster.Counters {
		if counter == "evidence" {
			continue // the number of registers, not a counter
		}
		counter = strings.Replace(counter, "stranger", "strangers", 1) // the metric has the plural
		name := "mxshield_cluster_" + counter + "_total"
		if _, ok := have[name]; !ok {
			t.Errorf("the metric %s is missing", name)
		}
	}
	for _, name := range []string{"go_goroutines", "process_resident_memory_bytes"} {
		if got, ok := have[name]; ok && got == 0 {
			t.Errorf("%s = 0, want more", name)
		}
	}

	// They name no client, and are served only on the configured address.
	for name := range have {
		for _, a := range src {
			if strings.Contains(name, a.String()) {
				t.Errorf("%s: a series is labeled with a source address", name)
			}
		}
	}
	if s.Metrics != metricsAddr.String() {
		t.Errorf("status has the metrics address %q, want %s", s.Metrics, metricsAddr)
	}
	publicAddr := netip.AddrPortFrom(lab.MX4, metricsAddr.Port())
	if _, err := r.topology.Net.Dial(t.Context(), outsider, publicAddr); err == nil {
		t.Error("the metrics endpoint is reachable from outside")
	}
}

// expectedMetrics returns the metrics that the host of TestMetricsMatchStatus must have when its status is s. That host
// has one automatic block, two manual blocks, one allowlist entry and a peer that does not respond.
func expectedMetrics(s control.Status) map[string]float64 {
	input := s.Inputs[0]
	iface := s.Interfaces[0].Name + " " + s.Interfaces[0].Mode
	const ipv6Entries = 1 // the manual block of 2001:db8:66::/64
	want := map[string]float64{
		"mxshield_shield_mode on":                1,
		"mxshield_warnings":                      float64(len(s.Warnings)),
		"mxshield_blocks dictionary ipv4":        1,
		"mxshield_blocks manual ipv4":            1,
		"mxshield_blocks manual ipv6":            1,
		"mxshield_blocks trap ipv6":              0,
		"mxshield_blocks_made_total dictionary":  1,
		"mxshield_entries ipv4 mx1":              float64(s.Blocks.Entries - ipv6Entries),
		"mxshield_entries ipv6 mx1":              ipv6Entries,
		"mxshield_allows":                        1,
		"mxshield_unenforced_prefixes":           0,
		"mxshield_sources":                       float64(s.Sources),
		"mxshield_input_lines_total " + input.ID: float64(input.Lines),
		"mxshield_input_lag_bytes " + input.ID:   0,
		"mxshield_input_failing " + input.ID:     0,
		"mxshield_state_write_failed":            0,
		"mxshield_dns_queries_total":             float64(s.DNS.Queries),
		"mxshield_dns_sources_asked_total":       float64(s.DNS.Asked),
		"mxshield_cluster_members unreached":     1,
		"mxshield_cluster_members alive":         0,
		"mxshield_kernel_table_entries exact_v4": 1,
		"mxshield_kernel_table_entries exact_v6": 1,
		"mxshield_interface_info " + iface:       1,
		"mxshield_sessions_ended_total":          float64(s.Ended),
		"mxshield_start_time_seconds":            float64(s.Started.UnixNano()) / 1e9,
	}

	for reason, n := range s.Packets {
		verdict, _, _ := strings.Cut(reason, "_")
		want["mxshield_packets_total "+reason+" "+verdict] = float64(n)
	}
	for kind, n := range s.Events {
		want["mxshield_events_total "+kind+" postfix"] = float64(n)
	}
	for _, list := range s.DNS.Lists {
		want["mxshield_dns_list_asked_total "+list.Zone] = float64(list.Asked)
		want["mxshield_dns_list_queries_left "+list.Zone] = float64(list.Left)
		want["mxshield_dns_list_suspended ipv4 "+list.Zone] = 0
	}
	return want
}

// TestIdleHostFiresNoPrometheusAlerts evaluates the shipped alerting rules against the metrics of an idle host.
func TestIdleHostFiresNoPrometheusAlerts(t *testing.T) {
	testenv.Require(t, testenv.Slow, testenv.Kernel)
	tool, err := lab.Promtool(t.Context(), func(s string) { t.Log(s) })
	testenv.Require(t, testenv.Packages(err))
	r := newRig(t, lab.Options{}, "metrics: \""+metricsAddr.String()+"\"\nbig_senders: false\nlimits: {flood: auto}\n")
	r.start()

	var page []byte
	r.eventually("the metrics can be scraped", func() bool {
		page, err = r.fetchMetricsPage()
		return err == nil
	})

	// Repeat the scrape every minute for three hours.
	series, err := lab.SimulateScrapes(3*60, "mx1", page)
	mustSucceed(t, err)
	if len(series) < 100 {
		t.Fatalf("the page has %d series, want at least 100", len(series))
	}

	const rules = "../../agent/ops/export/share/alerts.yaml"
	quiet := lab.PromTest{Interval: "1m", Series: series, Queries: []lab.PromQuery{{Expr: "ALERTS", At: "3h"}}}
	if err := lab.RunPromRuleTests(t.Context(), tool, rules, []lab.PromTest{quiet}); err != nil {
		t.Errorf("want no alert, got %v; status warns of %q", err, r.status().Warnings)
	}
}

// runAgentCheck runs mxshield-agent check and returns its output and exit code.
func (r *rig) runAgentCheck(flags ...string) (string, int) {
	config := filepath.Join(r.dir, "conf.yaml")
	cmd := r.host.Command(filepath.Join(binDir, "mxshield-agent"), "--config", config, "check")
	cmd.Args = append(cmd.Args, flags...)
	cmd.Env = r.env
	out, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		r.t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// TestMetricsPortInUseIsNotFatal checks that the agent warns with a hint and keeps filtering if it cannot open the
// metrics port, and that it serves metrics once the port is free.
func TestMetricsPortInUseIsNotFatal(t *testing.T) {
	r := newRigWithoutMTA(t, "metrics: \"0.0.0.0:9725\"\n"+noLogConfig)
	var held net.Listener
	err := r.host.Do(func() (err error) {
		held, err = net.Listen("tcp", "0.0.0.0:9725")
		return err
	})
	mustSucceed(t, err)
	defer held.Close()

	// Both check and the agent report the port, and the agent still attaches its filter.
	const hint = "run `ss -lpn` to find the program that uses the port"
	out, code := r.runAgentCheck()
	if code == 0 {
		t.Error("check succeeded while the port is in use, want an error")
	}
	expectContains(t, "check", out, "metrics: ", "hint: "+hint)
	r.start()
	r.awaitWarning("cannot serve Prometheus metrics (will retry): " +
		"listen tcp 0.0.0.0:9725: bind: address already in use (" + hint)
	s := r.status()
	if s.Metrics != "" {
		t.Errorf("status has the metrics address %q, want none", s.Metrics)
	}
	if len(s.Interfaces) != 1 {
		t.Errorf("the agent protects %+v, want one interface", s.Interfaces)
	}

	// The port becomes free.
	r.stop()
	held.Close()
	r.start()
	r.eventually("the metrics can be scraped", func() bool {
		_, err := r.scrapeMetrics()
		return err == nil
	})

	expectLacks(t, "warnings", r.warnings(), "metrics")
	out, code = r.runAgentCheck()
	if code != 0 {
		t.Errorf("check beside the agent exited with code %d, want 0", code)
	}
	expectContains(t, "check beside the agent", out, "http://0.0.0.0:9725/metrics")
}
