package commands

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/lib/textwrap"
)

// This file has two kinds of confirmation prompt. promptYesNo waits for the user, and defaults to no. warnAndConfirm
// precedes a block that scripts may also request, so it prompts only if the command was typed, and defaults to yes.

// promptYesNo prints question and reports whether the user replied yes.
func promptYesNo(term *terminal, question string) (yes bool, err error) {
	textwrap.Print(term.err, question+" [y/N] ")
	reply, err := readReply(os.Stdin)
	if err != nil {
		return false, err
	}
	return reply == "y" || reply == "yes", nil
}

// readReply reads one line, and returns it in lower case and without surrounding space.
func readReply(in io.Reader) (string, error) {
	line, err := bufio.NewReader(in).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	return strings.ToLower(strings.TrimSpace(line)), nil
}

// warnAndConfirm prints a warning about a block and, if the command was typed interactively, prompts for confirmation.
// It reports whether to proceed.
func (c *ctl) warnAndConfirm(cmd *cli.Context, warning string) bool {
	if c.jsonMode {
		return true
	}

	textwrap.Print(c.err, warning)
	if cmd.Bool("yes") || !isInteractive() {
		return true
	}
	return promptDefaultYes(os.Stdin, c.err, promptTimeout)
}

// isInteractive reports whether this command was typed at a terminal. An interactive shell gives each command its own
// process group, whereas the commands of a script stay in the script's group; see "job control" in bash(1). The group
// leader may also be sudo.
func isInteractive() bool {
	if !isTerminal(os.Stdin) || !isTerminal(os.Stderr) {
		return false
	}

	// Under sudo, the leader of the group is the parent. SUDO_COMMAND tells whether it ran this program or a script.
	group := syscall.Getpgrp()
	sudoCommand, _, _ := strings.Cut(os.Getenv("SUDO_COMMAND"), " ")
	isLedBySudo := group == os.Getppid() && filepath.Base(sudoCommand) == filepath.Base(os.Args[0])
	return group == os.Getpid() || isLedBySudo
}

// promptTimeout is how long the prompt that confirms a block waits before it assumes yes. A script must not hang if
// it is mistaken for an interactive session.
const promptTimeout = 30 * time.Second

// promptDefaultYes prompts for confirmation of a block and reports whether to proceed. An empty reply or a timeout
// counts as yes.
func promptDefaultYes(in io.Reader, out io.Writer, timeout time.Duration) bool {
	fmt.Fprintf(out, "Continue with the block? [Y/n] (yes after %.0f seconds) ", timeout.Seconds())
	replies := make(chan string, 1)
	go func() {
		if reply, err := readReply(in); err == nil {
			replies <- reply
		}
	}()

	select {
	case reply := <-replies:
		if strings.HasPrefix("yes", reply) { // The replies "", "y", "ye" and "yes" confirm.
			return true
		}
		fmt.Fprintln(out, "Nothing was blocked.")
		return false
	case <-time.After(timeout):
		fmt.Fprintln(out)
		return true
	}
}
