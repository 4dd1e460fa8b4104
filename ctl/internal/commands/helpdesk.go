package commands

import (
	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
)

// Besides its control socket, the agent has sockets that permit only some requests, each for its own Unix group. This
// file selects such a socket for a user who has no access to the control socket, so that the user needs no --socket.

// ticketFlag is the ticket number that helpdesk users must give to unblock a sender.
var ticketFlag = stringFlag("ticket", "record the ticket `NUMBER` in the history (required for helpdesk users)")

// selectControlSocket returns the path of the control socket, or of the helpdesk socket if the current user can access
// only the helpdesk socket.
func selectControlSocket(cmd *cli.Context) string {
	path := cmd.String("socket")
	if cmd.IsSet("socket") {
		return path
	}
	return accessibleSocket(path, control.HelpdeskSocket(path).Path)
}

// selectWatchSocket returns the path of the control socket, or of the watch socket if the current user can access only
// the watch socket.
func selectWatchSocket(path string) string {
	return accessibleSocket(path, control.WatchSocket(path).Path)
}

// accessibleSocket returns restricted if the current user is denied access to preferred but can access restricted.
// Otherwise it returns preferred.
func accessibleSocket(preferred, restricted string) string {
	if unix.Access(preferred, unix.W_OK) == unix.EACCES && unix.Access(restricted, unix.W_OK) == nil {
		return restricted
	}
	return preferred
}
