//go:build linux

package lab

import (
	"fmt"
	"os"
	"strings"
)

// MailHostOptions returns the options that make StartSystemd boot a mail host. They add units for the Postfix and
// Dovecot from rootDir (KindDovecot or KindDovecot24), which serve SMTP, IMAP and POP3 and log to the journal as on
// Debian. They also add postconf, doveconf and the mail users. The unit names match the Debian release of rootDir.
func MailHostOptions(rootDir string, o Options) (SystemdOptions, error) {
	info, err := readRootInfo(rootDir)
	if err != nil {
		return SystemdOptions{}, err
	}

	o.Syslog = "journal"
	o.Mailboxes = true
	o = o.withDefaults()

	// Store the Dovecot accounts under another file name, because the agent's systemd unit makes /etc/dovecot/users
	// inaccessible.
	dovecot := dovecotConf(info.Dovecot, postfixAuthListener, o)
	dovecot = strings.ReplaceAll(dovecot, "/etc/dovecot/users", "/etc/dovecot/accounts")
	files := map[string]string{
		"/etc/postfix/main.cf":      new(Postfix).mainCf(info, o),
		"/etc/postfix/master.cf":    masterCf(o),
		"/etc/postfix/recipients":   formatRecipients(o, "%[1]s %[1]s/Maildir/\n"),
		"/etc/dovecot/dovecot.conf": dovecot,
		"/etc/dovecot/accounts":     dovecotUsers(o),
		"/usr/sbin/postconf":        wrapperScript(rootDir, "/usr/sbin/postconf"),
		"/usr/bin/doveconf":         wrapperScript(rootDir, "/usr/bin/doveconf"),
	}

	// Add the files that Postfix ships in /etc/postfix, and append the mail users to those of the machine.
	copyShippedPostfixFiles(files, "/etc/postfix/", rootDir)
	for _, name := range []string{"/etc/passwd", "/etc/group"} {
		existing, err := os.ReadFile(name)
		if err != nil {
			return SystemdOptions{}, err
		}
		files[name] = string(existing) + filterMailUsers(rootFiles[name[1:]])
	}

	postfixUnit := "postfix@-.service"
	if !strings.HasPrefix(info.Dovecot, "2.3") { // Dovecot 2.4 implies Debian 13 or later.
		postfixUnit = "postfix.service"
	}

	// Each service runs inside rootDir, but shares its configuration and the journal with the booted system.
	const unitFormat = `[Service]
RootDirectory=%s
MountAPIVFS=yes
BindPaths=/etc/postfix /etc/dovecot /run/systemd/journal
ExecStartPre=/bin/ln -sfn /run/systemd/journal/dev-log /dev/log
ExecStartPre=/usr/bin/install -d -o postfix -m 700 /var/spool/postfix/private
ExecStartPre=/usr/bin/install -d -o vmail -g vmail -m 700 /var/vmail
ExecStart=%s
`
	return SystemdOptions{
		Units: map[string]string{
			"dovecot.service": fmt.Sprintf(unitFormat, rootDir, "/usr/sbin/dovecot -F"),
			postfixUnit:       fmt.Sprintf(unitFormat, rootDir, "/usr/sbin/postfix start-fg"),
		},
		Wants: []string{"dovecot.service", postfixUnit},
		Files: files,
	}, nil
}

// filterMailUsers returns the lines of a passwd or group file that define the Postfix and Dovecot accounts.
func filterMailUsers(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		name, _, _ := strings.Cut(line, ":")
		switch name {
		case "postfix", "postdrop", "dovecot", "dovenull", "vmail":
			b.WriteString(line)
		}
	}
	return b.String()
}

// wrapperScript returns a script that runs a program from the root file system in rootDir, with the libraries from
// there. The script does not chroot, so the program sees the caller's files.
func wrapperScript(rootDir, program string) string {
	return "#!/bin/sh\nexec " + loaderCommand(rootDir, program) + ` "$@"` + "\n"
}

// loaderCommand returns a shell command that runs a program with the dynamic loader and libraries from rootDir.
func loaderCommand(rootDir, program string) string {
	return fmt.Sprintf(`%[1]s/usr/lib/*-linux-gnu/ld-linux*.so.? `+
		`--library-path "$(echo %[1]s/usr/lib/*-linux-gnu):%[1]s/usr/lib/postfix:%[1]s/usr/lib/dovecot" `+
		`%[1]s%[2]s`, rootDir, program)
}
