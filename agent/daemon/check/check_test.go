package check

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestDescribePlanListsAttachModes(t *testing.T) {
	for _, tt := range []struct {
		plan bpf.Plan
		want string
	}{
		{
			plan: bpf.Plan{Interface: "eth0", Ways: []bpf.Mode{bpf.Native, bpf.TCX, bpf.Clsact}},
			want: "eth0: native XDP, falling back to tcx, then clsact",
		},
		{
			plan: bpf.Plan{Interface: "ppp0", Ways: []bpf.Mode{bpf.Clsact}, Why: "its packets have no Ethernet header"},
			want: "ppp0: clsact (its packets have no Ethernet header)",
		},
		{
			plan: bpf.Plan{Interface: "v42", Under: "eth0", Ways: []bpf.Mode{bpf.Native, bpf.TCX}},
			want: "v42: native XDP on parent interface eth0, falling back to tcx",
		},
		{
			plan: bpf.Plan{Interface: "eth0", Ways: []bpf.Mode{bpf.Generic}},
			want: "eth0: generic XDP",
		},
	} {
		if got := describePlan(tt.plan); got != tt.want {
			t.Errorf("describePlan(%+v) = %q, want %q", tt.plan, got, tt.want)
		}
	}
}

func TestDescribePortsSeparatesPortsWithCommas(t *testing.T) {
	const explicit = false
	p := control.Ports{Submission: []uint16{465, 587}, Mailbox: []uint16{143, 993}}
	if got, want := describePorts(p, explicit), "SMTP none; submission 465, 587; IMAP/POP3 143, 993"; got != want {
		t.Errorf("describePorts = %q, want %q", got, want)
	}
}

func TestDescribeOwnDomains(t *testing.T) {
	want := "none found; the agent exempts"
	if got := describeOwnDomains(nil); !strings.HasPrefix(got, want) {
		t.Errorf("describeOwnDomains(nil) = %q, want it to start with %q", got, want)
	}

	// Only ten domains are named.
	twelve := slices.Repeat([]string{"example.org"}, 12)
	want = "example.org and 2 more"
	if got := describeOwnDomains(twelve); !strings.HasSuffix(got, want) {
		t.Errorf("describeOwnDomains of 12 domains = %q, want it to end with %q", got, want)
	}
}

// An ordinary line is no warning, even if its text looks like one.
func TestOnlyWarningsAreReportedAsSuch(t *testing.T) {
	c := checker{out: new(strings.Builder)}
	c.printLine("input", "%s", "WARNING: a file name")
	c.warn("relay", "open relay")

	if want := []string{"open relay"}; !slices.Equal(c.report.Warnings, want) {
		t.Errorf("the warnings are %q, want %q", c.report.Warnings, want)
	}
}

func TestWideIPv6PrefixCausesWarningInCluster(t *testing.T) {
	for _, tt := range []struct {
		cluster *config.Cluster
		bits    int
		want    bool
	}{
		{new(config.Cluster), 64, false},
		{new(config.Cluster), 56, true},
		{new(config.Cluster), 48, true},
		{nil, 56, false},
	} {
		c := checker{cfg: &config.Config{Cluster: tt.cluster}, out: new(strings.Builder)}
		c.cfg.Block.IPv6Prefix = tt.bits
		c.checkIntegrations()

		if got := strings.Contains(strings.Join(c.report.Warnings, " "), "block.ipv6_prefix"); got != tt.want {
			t.Errorf("/%d with the cluster %v: warned = %t, want %t", tt.bits, tt.cluster, got, tt.want)
		}
	}
}

func TestOnlyReportHasBuiltInRanges(t *testing.T) {
	var out strings.Builder
	c := checker{cfg: config.Default(), out: &out}
	configured := block.Never{Prefix: netip.MustParsePrefix("10.0.0.0/8"), Rule: "in the config", Config: true}
	rules := append(block.BuiltinNever(c.cfg.Block.IncludePrivate), configured)
	c.printAllowlist(rules)

	text := out.String()
	if strings.Count(text, "\n") != 2 || !strings.Contains(text, configured.Rule) {
		t.Errorf("the text is %q, want only a heading and the entry of the config", text)
	}
	if got, want := len(c.report.Sections[0].Lines), 1+len(rules); got != want {
		t.Errorf("the report has %d lines, want %d", got, want)
	}
}

// A narrowTerminal collects output, and is 60 columns wide.
type narrowTerminal struct{ strings.Builder }

func (*narrowTerminal) Columns() int { return 60 }

func TestTextShowsChangedPointsAndReportShowsAll(t *testing.T) {
	for _, tt := range []struct {
		changed    []string
		wantText   string
		wantReport []string
	}{
		{
			wantText:   "points         default weights; add `-o json` to list all\n",
			wantReport: []string{"relay 25, trap 50"},
		},
		{
			changed:    []string{"trap"},
			wantText:   "points         changed in the config: trap 50; add `-o json`\n               to list all\n",
			wantReport: []string{"relay 25, trap 50", "changed in the config: trap 50"},
		},
	} {
		var out narrowTerminal
		c := checker{out: control.NewTerminalWriter(&out)}
		c.printPoints(&control.Settings{Points: map[string]float64{"relay": 25, "trap": 50}, Changed: tt.changed})

		if got := out.String(); got != tt.wantText {
			t.Errorf("the text is %q, want %q", got, tt.wantText)
		}
		if got := c.report.Sections[0].Lines; !slices.Equal(got, tt.wantReport) {
			t.Errorf("the report has %q, want %q", got, tt.wantReport)
		}
	}
}
