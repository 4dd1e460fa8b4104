package commands

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func notifyCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:  "notify",
		Usage: "test notifications",
		Subcommands: []*cli.Command{{
			Name:   "test",
			Usage:  "send a test notification to every configured recipient",
			Action: withArgs(0, 0, "notify test", c.testNotifications),
		}},
	}
}

func (c *ctl) testNotifications(cmd *cli.Context) error {
	var result control.NotifyTest
	if err := c.post(cmd.Context, "/v1/notify/test", struct{}{}, &result); err != nil {
		return err
	}
	if err := c.render(result, func() { printNotifyTestResults(c.terminal, result.Answers) }); err != nil {
		return err
	}

	for _, a := range result.Answers {
		if a.Error != "" {
			return hint.New("run `mxshield-agent check` to test the settings without sending anything",
				"at least one notification failed")
		}
	}
	return nil
}

func printNotifyTestResults(to *terminal, answers []control.NotifyAnswer) {
	p := to.newFieldPrinter("", 12)
	for _, a := range answers {
		if a.Error != "" {
			p(a.Way, "%s: FAILED: %s", a.To, a.Error)
		} else {
			p(a.Way, "%s: sent, %s", a.To, a.Says)
			p.ifSet("", a.Shows)
		}
	}
}

// printNotifyStatus prints a status line for each notification channel.
func printNotifyStatus(channels []control.NotifyChannel, p fieldPrinter) {
	for _, channel := range channels {
		label := "notify"
		if strings.HasSuffix(channel.Way, "_hook") {
			label = "hook"
		}

		text := fmt.Sprintf("%s to %s, %d sent", channel.Way, channel.To, channel.Sent)
		if channel.Way == "command" || label == "hook" {
			text = fmt.Sprintf("%s %s, ran %s", channel.Way, channel.To, hint.Count(channel.Sent, "time", "times"))
		}
		if channel.Waiting > 0 {
			text += fmt.Sprintf(", %d queued", channel.Waiting)
		}
		if channel.Failed > 0 {
			text += fmt.Sprintf(", %d failed", channel.Failed)
		}
		p(label, "%s", text)
	}
}
