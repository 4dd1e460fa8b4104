package reference

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/urfave/cli/v2"
)

func TestCommands(t *testing.T) {
	output := &cli.StringFlag{
		Name:    "output",
		Aliases: []string{"o"},
		Value:   "table",
		Usage:   "print as `FORMAT`",
		EnvVars: []string{"OUTPUT"},
	}
	set := &cli.Command{
		Name:        "set",
		Usage:       "replace a feed",
		ArgsUsage:   "NAME",
		Description: "Reads <stdin>.",
		Flags: []cli.Flag{
			output,
			&cli.BoolFlag{Name: "old", Hidden: true},
			&cli.BoolFlag{Name: "yes", Usage: "do not prompt"},
		},
	}
	app := &cli.App{
		Name:  "tool",
		Flags: []cli.Flag{output},
		Commands: []*cli.Command{
			{Name: "internal", Hidden: true},
			{Name: "feed", Usage: "manage feeds", Subcommands: []*cli.Command{set}},
		},
	}

	const want = "These flags apply to every command:\n\n| Flag | Description |\n|---|---|\n" +
		"| `--output, -o FORMAT` | Print as `FORMAT`. Default: `table`. Environment: `OUTPUT`. |\n\n" +
		"### tool feed set\n\nArguments: `NAME`\n\nReplace a feed.\nReads \\<stdin>.\n\n" +
		"| Flag | Description |\n|---|---|\n| `--yes` | Do not prompt. |\n\n"
	if diff := cmp.Diff(want, Commands(app)); diff != "" {
		t.Errorf("Commands mismatch (-want +got):\n%s", diff)
	}
}

func TestCommandsDescribesSharedFlagsOnce(t *testing.T) {
	yes := &cli.BoolFlag{Name: "yes", Usage: "do not prompt"}
	app := &cli.App{
		Name: "tool",
		Commands: []*cli.Command{
			{Name: "add", Usage: "add", Flags: []cli.Flag{yes, &cli.BoolFlag{Name: "all", Usage: "add all"}}},
			{Name: "remove", Usage: "remove", Flags: []cli.Flag{yes, &cli.BoolFlag{Name: "all", Usage: "remove all"}}},
			{Name: "clear", Usage: "clear", Flags: []cli.Flag{yes}},
		},
	}

	const header = "| Flag | Description |\n|---|---|\n"
	const want = "These flags apply to the commands that list them as common flags:\n\n" +
		header + "| `--yes` | Do not prompt. |\n\n" +
		"### tool add\n\nAdd.\n\nCommon flags: `--yes`\n\n" + header + "| `--all` | Add all. |\n\n" +
		"### tool remove\n\nRemove.\n\nCommon flags: `--yes`\n\n" + header + "| `--all` | Remove all. |\n\n" +
		"### tool clear\n\nClear.\n\nCommon flags: `--yes`\n\n"
	if diff := cmp.Diff(want, Commands(app)); diff != "" {
		t.Errorf("Commands mismatch (-want +got):\n%s", diff)
	}
}
