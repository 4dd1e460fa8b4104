package commands

import (
	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

func summaryCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:  "summary",
		Usage: "show what this node has done in the last week",
		Description: "Prints the weekly summary for the last seven days: " +
			"packets dropped, and clients blocked, unblocked and exempted.\n" +
			"It needs no notification settings. A node counts its own actions, and peers' unblocks of its blocks.",
		Action: checkArgs("summary", func(cmd *cli.Context) error {
			return show(cmd.Context, c, "/v1/summary", nil, func(term *terminal, s *control.Summary) {
				term.printLines(s.Lines)
			})
		}),
	}
}
