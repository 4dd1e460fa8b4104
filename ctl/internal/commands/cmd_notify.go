package commands

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func notifyCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "notify", Usage: "test notifications",
		Subcommands: []*cli.Command{{
			Name: "test", Usage: "send a test notification to every configured recipient",
			Action: withArgs(0, 0, "notify test", func(x *cli.Context) error {
				var t control.NotifyTest
				if err := c.post(x.Context, c.client, "/v1/notify/test", struct{}{}, &t); err != nil {
					return err
				}
				if err := c.render(t, func() { printNotifyTestResults(c.terminal, t.Answers) }); err != nil {
					return err
				}
				for _, a := range t.Answers {
					if a.Error != "" {
						return hint.New("run `mxshield-agent check` to test the settings without sending anything", "at least one notification failed")
					}
				}
				return nil
			}),
		}},
	}}
}

func printNotifyTestResults(to *terminal, list []control.NotifyAnswer) {
	p := to.newFieldPrinter("", 12)
	for _, a := range list {
		if a.Error != "" {
			p(a.Way, "%s: FAILED: %s", a.To, a.Error)
		} else {
			p(a.Way, "%s: sent, %s", a.To, a.Says)
			if a.Shows != "" {
				p("", "%s", a.Shows)
			}
		}
	}
}

// printNotifyStatus prints a status line for each notification channel.
func printNotifyStatus(channels []control.NotifyChannel, p fieldPrinter) {
	for _, w := range channels {
		label := "notify"
		t := fmt.Sprintf("%s to %s, %d sent", w.Way, w.To, w.Sent)
		if strings.HasSuffix(w.Way, "_hook") {
			label = "hook"
		}
		if w.Way == "command" || label == "hook" {
			t = fmt.Sprintf("%s %s, ran %s", w.Way, w.To, hint.Count(w.Sent, "time", "times"))
		}
		if w.Waiting > 0 {
			t += fmt.Sprintf(", %d queued", w.Waiting)
		}
		if w.Failed > 0 {
			t += fmt.Sprintf(", %d failed", w.Failed)
		}
		p(label, "%s", t)
	}
}
