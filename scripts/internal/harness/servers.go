//go:build linux

package harness

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// StockPostfixSettings restores the defaults of Postfix that the lab overrides to make tests fast.
var StockPostfixSettings = map[string]string{
	"smtpd_peername_lookup":  "yes",
	"smtpd_hard_error_limit": "${stress?{1}:{20}}",
	"postscreen_greet_wait":  "${stress?{2}:{6}}s",

	// The default, ignore, would reject no client. The action drop frees a slot sooner than enforce does.
	"postscreen_greet_action": "drop",
}

// WriteEximWrapper creates an exim4 command in binDir. The agent runs that command to read Exim's connection limit, but
// Exim is installed only in the private root file system root. The wrapper runs it there, with confDir as /etc/exim4.
func WriteEximWrapper(binDir, root, confDir string) error {
	script := fmt.Sprintf(`#!/bin/sh
exec unshare -m sh -c 'mount --bind %s %s/etc/exim4 && exec chroot %[2]s /usr/sbin/exim4 "$@"' sh "$@"
`, confDir, root)
	return os.WriteFile(filepath.Join(binDir, "exim4"), []byte(script), 0o755)
}

// LoggedMessage returns the lines that Postfix or Exim logs for a message from client that is delivered at the given
// time. id makes the queue ID and the recipient unique. For Exim, it must be below 100, because its queue IDs have a
// fixed length.
func LoggedMessage(server lab.Kind, at time.Time, id int, client netip.Addr) string {
	layout := time.Stamp
	format := `%[1]s mx postfix/smtpd[1]: 4F000000%02[2]d: client=unknown[%[3]s]
%[1]s mx postfix/qmgr[1]: 4F000000%02[2]d: from=<a@example.net>, size=900, nrcpt=1 (queue active)
%[1]s mx postfix/virtual[1]: 4F000000%02[2]d: to=<user4%[2]d@example.org>, relay=virtual, dsn=2.0.0, status=sent (delivered)
`
	if server == lab.KindExim {
		layout = time.DateTime
		format = `%[1]s 1tAAAA-000001-%02[2]d <= a@example.net H=(mail.example.net) [%[3]s] P=esmtp S=900
%[1]s 1tAAAA-000001-%02[2]d => user4%[2]d <user4%[2]d@example.org> R=local T=mailbox
`
	}

	return fmt.Sprintf(format, at.Format(layout), id, client)
}

// Mailbox returns the messages of a recipient on the server that has the given working directory.
func Mailbox(serverDir, recipient string) []os.DirEntry {
	files, _ := os.ReadDir(filepath.Join(serverDir, "mail", recipient, "Maildir/new")) // the first message creates it
	return files
}

// Submit sends the commands of mail transactions to a host's own server, in one connection.
func Submit(ctx context.Context, h *lab.Host, commands []string) error {
	commands = slices.Concat([]string{"EHLO localhost"}, commands, []string{"QUIT"})

	local := netip.MustParseAddrPort("127.0.0.1:25")
	replies := lab.SendCommands(ctx, h, local.Addr(), local, lab.Talk{Reply: SetupTimeout}, commands)
	accepted := 0
	for _, reply := range replies {
		if strings.HasPrefix(reply, "2") || strings.HasPrefix(reply, "354") {
			accepted++
		}
	}
	if accepted < len(commands) {
		return fmt.Errorf("the sender did not accept the mail: %q", replies)
	}
	return nil
}
