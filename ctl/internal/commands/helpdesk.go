package commands

import (
	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
)

// ticketFlag is the ticket number that helpdesk users must give to unblock a sender.
var ticketFlag = &cli.StringFlag{
	Name:  "ticket",
	Usage: "record the ticket `NUMBER` in the history (required for helpdesk users)",
}

// selectControlSocket returns the path of the control socket, or of the helpdesk socket if the current user can access
// only the helpdesk socket.
func selectControlSocket(x *cli.Context) string {
	path := x.String("socket")
	if helpdesk := control.HelpdeskSocket(path).Path; !x.IsSet("socket") && unix.Access(path, unix.W_OK) == unix.EACCES && unix.Access(helpdesk, unix.W_OK) == nil {
		return helpdesk
	}
	return path
}
