package api

import (
	"os"

	"github.com/mxshield/mxshield/agent/control"
)

// HelpdeskPageStatus returns the status section that warns if the helpdesk page rejects its reverse proxy. socket is
// the agent's control socket. The service mxshield-web uses the default one, so it does not concern any other agent.
func HelpdeskPageStatus(socket string) StatusSection {
	return func(_ *control.Status, warnings map[string]string) {
		if socket != control.DefaultSocket {
			return
		}
		if _, err := os.Lstat(control.LockoutMarker); err == nil {
			warnings["helpdesk page"] = "the helpdesk page has received only requests " +
				"without the reverse proxy's key, and has rejected them; " + control.ProxyKeyRemedy
		}
	}
}
