package commands

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/textwrap"
	"github.com/mxshield/mxshield/bpf"
)

// dirSocket is the name of the control socket of an agent with --dir.
const dirSocket = "control.sock"

// applyDir sets the flags for which --dir stands. It overrides their environment variables, but not the command line.
func (c *ctl) applyDir(cmd *cli.Context) (err error) {
	dir := cmd.String("dir")
	if dir == "" || dir[0] == '-' {
		return newUsageError(helpHint(cmd), "--dir needs a path, not %q", dir)
	}
	c.dir, err = filepath.Abs(dir)
	if err != nil {
		return err
	}

	for name, path := range map[string]string{"socket": dirSocket, "pins": bpf.DirPins, "state-dir": "."} {
		variable := findFlag(cmd.App.Flags, name).(*cli.StringFlag).EnvVars[0]
		if !cmd.IsSet(name) || cmd.String(name) == os.Getenv(variable) {
			_ = cmd.Set(name, filepath.Join(c.dir, path)) // a string flag accepts any value
		}
	}
	return nil
}

// dirCommand returns the start of a shell command that addresses the agent in dir. This program may not be in PATH.
func dirCommand(dir string) string {
	return quoteShellWord(os.Args[0]) + " --dir " + quoteShellWord(dir)
}

// adaptHints makes the suggested commands, which are written for the installed agent, address the agent in c.dir. Data,
// such as JSON, lists of blocks and exports, is not changed.
func (c *ctl) adaptHints(cmd *cli.Context) {
	pairs := []string{
		sudoCommandLine(), sudoCommandLine(), // already has --dir
		startAgentHint, "repeat its `mxshield-agent run` command",
		"`systemctl status mxshield-agent`", "with this --dir",
		"systemctl stop mxshield-agent;", "press Ctrl-C in its terminal, and run",
		"`journalctl -u mxshield-agent`", "its output",
	}
	for _, command := range cmd.App.Commands {
		pairs = append(pairs, "mxshieldctl "+command.Name, dirCommand(c.dir)+" "+command.Name)
	}
	replacer := strings.NewReplacer(pairs...)

	c.err = replacingWriter{c.err, replacer}
	proseCommands := []string{
		"status", "why", "summary", "block", "unblock", "allow add", "allow remove", "off", "on",
		"top", "peers", "import", "feed list", "feed set",
	}
	if !c.jsonMode && slices.Contains(proseCommands, commandPath(cmd)) {
		c.out = control.NewTerminalWriter(replacingWriter{c.out, replacer})
	}
}

// A replacingWriter replaces text within each write.
type replacingWriter struct {
	w        io.Writer
	replacer *strings.Replacer
}

func (r replacingWriter) Columns() int { return textwrap.Columns(r.w) }

func (r replacingWriter) Write(b []byte) (int, error) {
	_, err := io.WriteString(r.w, r.replacer.Replace(string(b)))
	return len(b), err
}
