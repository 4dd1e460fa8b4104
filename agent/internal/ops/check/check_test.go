package check

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

func TestDescribePlanListsAttachModes(t *testing.T) {
	const moment = "; with some drivers, the first native attach briefly takes the link down"
	for _, c := range []struct {
		plan bpf.Plan
		want string
	}{
		{bpf.Plan{Interface: "eth0", Ways: []bpf.Mode{bpf.Native, bpf.TCX, bpf.Clsact}}, "eth0: native XDP, falling back to tcx, then clsact" + moment},
		{bpf.Plan{Interface: "ppp0", Ways: []bpf.Mode{bpf.Clsact}, Why: "its packets have no Ethernet header"}, "ppp0: clsact (its packets have no Ethernet header)"},
		{bpf.Plan{Interface: "v42", Under: "eth0", Ways: []bpf.Mode{bpf.Native, bpf.TCX}}, "v42: native XDP on parent interface eth0, falling back to tcx" + moment},
		{bpf.Plan{Interface: "eth0", Ways: []bpf.Mode{bpf.Generic}}, "eth0: generic XDP"},
	} {
		if got := describePlan(c.plan); got != c.want {
			t.Errorf("%+v: %q, want %q", c.plan, got, c.want)
		}
	}
}

func TestMailJailsParsesFail2banStatus(t *testing.T) {
	const status = "Status\n|- Number of jail:\t3\n`- Jail list:\tdovecot, postfix-sasl, sshd\n"
	if got := mailJails(status); !slices.Equal(got, []string{"dovecot", "postfix-sasl"}) {
		t.Errorf("got %q", got)
	}
}

func TestDescribePortsSeparatesPortsWithCommas(t *testing.T) {
	p := control.Ports{Submission: []uint16{465, 587}, Mailbox: []uint16{143, 993}}
	if got, want := describePorts(p, false), "SMTP none; submission 465, 587; IMAP/POP3 143, 993"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestDescribeOwnDomains(t *testing.T) {
	if got := describeOwnDomains(nil); !strings.HasPrefix(got, "none found; set own_domains") {
		t.Errorf("without domains: %q", got)
	}
	if got := describeOwnDomains(slices.Repeat([]string{"example.org"}, 12)); !strings.HasSuffix(got, "example.org and 2 more") {
		t.Errorf("with 12 domains: %q", got)
	}
}

func TestOnlyWarningsAreReportedAsSuch(t *testing.T) {
	c := checker{out: new(strings.Builder)}
	c.printLine("input", "%s", "WARNING: a file name")
	c.warn("relay", "open relay")

	if want := []string{"open relay"}; !slices.Equal(c.report.Warnings, want) {
		t.Errorf("the warnings are %q, want %q", c.report.Warnings, want)
	}
}
