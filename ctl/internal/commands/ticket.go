package commands

import (
	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
)

// ticketFlag is what the helpdesk needs to let somebody in.
var ticketFlag = &cli.StringFlag{Name: "ticket", Usage: "`NUMBER` of the case, for the history; the helpdesk must give one"}

// socketFor returns the socket that this user may use: the helpdesk has one of its own.
func socketFor(x *cli.Context) string {
	path := x.String("socket")
	if desk := control.DeskSocket(path).Path; !x.IsSet("socket") && unix.Access(path, unix.W_OK) == unix.EACCES && unix.Access(desk, unix.W_OK) == nil {
		return desk
	}
	return path
}
