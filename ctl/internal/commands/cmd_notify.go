package commands

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func notifyCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "notify", Usage: "messages to people",
		Subcommands: []*cli.Command{{
			Name: "test", Usage: "send a test message to everybody whom the config names",
			Action: func(x *cli.Context) error {
				if err := checkArgCount(x, 0, 0, "notify test"); err != nil {
					return err
				}
				var t control.NotifyTest
				if err := c.post(x.Context, c.client, "/v1/notify/test", struct{}{}, &t); err != nil {
					return err
				}
				if err := c.render(t, func() { printNotifyTestResults(c.terminal, t.Answers) }); err != nil {
					return err
				}
				for _, a := range t.Answers {
					if a.Error != "" {
						return hint.New("`mxshield-agent check` tries the same and sends nothing", "not every message was taken")
					}
				}
				return nil
			},
		}},
	}}
}

func printNotifyTestResults(to *terminal, list []control.NotifyAnswer) {
	p := to.newFieldPrinter("", 12)
	for _, a := range list {
		if a.Error != "" {
			p(a.Way, "%s: NOT TAKEN: %s", a.To, a.Error)
		} else {
			p(a.Way, "%s: taken, %s", a.To, a.Says)
			if a.Shows != "" {
				p("", "%s", a.Shows)
			}
		}
	}
}

// printNotifyStatus prints a status line for each notification channel.
func printNotifyStatus(channels []control.NotifyChannel, p fieldPrinter) {
	for _, w := range channels {
		t := fmt.Sprintf("by %s to %s, %d sent", w.Way, w.To, w.Sent)
		if w.Waiting > 0 {
			t += fmt.Sprintf(", %d waiting", w.Waiting)
		}
		if w.Failed > 0 {
			t += fmt.Sprintf(", %d given up", w.Failed)
		}
		p("messages", "%s", t)
	}
}
