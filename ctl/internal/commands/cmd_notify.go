package commands

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

func notifyCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:  "notify",
		Usage: "test notifications",
		Subcommands: []*cli.Command{{
			Name:   "test",
			Usage:  "send a test notification to every configured recipient",
			Action: checkArgs("notify test", c.testNotifications),
		}},
	}
}

// testNotifications prints the result for each recipient, and returns an error if any notification failed.
func (c *ctl) testNotifications(cmd *cli.Context) error {
	var result control.NotifyTest
	if err := c.post(cmd.Context, "/v1/notify/test", struct{}{}, &result); err != nil {
		return err
	}
	if err := c.render(result, func() { printNotifyTestResults(c.terminal, result.Answers) }); err != nil {
		return err
	}

	for _, answer := range result.Answers {
		if answer.Error != "" {
			return hint.New("run `mxshield-agent check` to test the settings without sending anything",
				"at least one notification failed")
		}
	}
	return nil
}

func printNotifyTestResults(term *terminal, answers []control.NotifyAnswer) {
	field := term.newFieldPrinter("", 12)
	for _, answer := range answers {
		if answer.Error != "" {
			field(answer.Way, "%s: FAILED: %s", answer.To, answer.Error)
		} else {
			field(answer.Way, "%s: sent, %s", answer.To, answer.Says)
			field.ifSet("", answer.Shows)
		}
	}
}

// printNotifyStatus prints a status line for each notification channel. Its Way names the kind of channel, and To is
// the recipient or the program.
func printNotifyStatus(channels []control.NotifyChannel, field fieldPrinter) {
	for _, channel := range channels {
		isHook := strings.HasSuffix(channel.Way, "_hook")
		label := "notify"
		if isHook {
			label = "hook"
		}

		text := fmt.Sprintf("%s to %s, %d sent", channel.Way, channel.To, channel.Sent)
		if channel.Way == "command" || isHook {
			text = fmt.Sprintf("%s %s, ran %s", channel.Way, channel.To, hint.Count(channel.Sent, "time", "times"))
		}
		if channel.Waiting > 0 {
			text += fmt.Sprintf(", %d queued", channel.Waiting)
		}
		if channel.Failed > 0 {
			text += fmt.Sprintf(", %d failed", channel.Failed)
		}
		field(label, "%s", text)
	}
}
