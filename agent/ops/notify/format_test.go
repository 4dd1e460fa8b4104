package notify

import (
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func TestMessageFormatting(t *testing.T) {
	split := alertsFromStatus(&control.Status{Cluster: &control.ClusterStatus{Peers: 1}}, nil)
	unread := []Alert{{Topic: unreadLogsTopic, Text: "cannot open mail.log"}}

	for _, tt := range []struct{ got, want string }{
		{formatQuantity(1, "client", "clients"), "1 client"},
		{formatQuantity(1200, "client", "clients"), "1,200 clients"},
		{describeChannel("mail", "a@example.org"), "mail notifications to a@example.org"},
		{describeChannel(accountHook, "/bin/lock"), "account_hook /bin/lock"},
		{split[0].Text, "This node can reach 0 of 1 peer."},
		{recommendedAction(&control.Status{}, unread), "cannot open mail.log. Run `mxshield-agent check`."},
	} {
		if tt.got != tt.want {
			t.Errorf("formatted text = %q, want %q", tt.got, tt.want)
		}
	}
}
