package commands

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

func summaryCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:  "summary",
		Usage: "show what this node has done in the last week",
		Description: "Prints the weekly summary for the last seven days: packets dropped, and clients blocked, unblocked and exempted.\n" +
			"It needs no notification settings. Each node of a cluster counts only its own actions.",
		Action: withArgs(0, 0, "summary", func(x *cli.Context) error {
			return show(c, x, "/v1/summary", nil, func(s *control.Summary) {
				for _, line := range s.Lines {
					fmt.Fprintln(c.out, line)
				}
			})
		}),
	}
}
