package check

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/bpf"
)

func TestDescribePlanListsAttachModes(t *testing.T) {
	const moment = "; on some drivers a first native attach takes the link down for a moment"
	for _, c := range []struct {
		plan bpf.Plan
		want string
	}{
		{bpf.Plan{Interface: "eth0", Ways: []bpf.Mode{bpf.Native, bpf.TCX, bpf.Clsact}}, "eth0: native XDP, else tcx, else clsact" + moment},
		{bpf.Plan{Interface: "ppp0", Ways: []bpf.Mode{bpf.Clsact}, Why: "its packets have no Ethernet header"}, "ppp0: clsact (its packets have no Ethernet header)"},
		{bpf.Plan{Interface: "v42", Under: "eth0", Ways: []bpf.Mode{bpf.Native, bpf.TCX}}, "v42: native XDP on eth0 under it, else tcx" + moment},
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
