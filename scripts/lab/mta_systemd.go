//go:build linux

package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// MailHost returns what makes the machine of StartSystemd a mail host: the units of Postfix and Dovecot out of the private root
// (KindDovecot or KindDovecot24), which log as Debian's do, to the journal, and IMAP and POP3 beside SMTP. postconf and doveconf are
// there, and the users. The units are named as in the release that the root is of.
func MailHost(rootDir string, o Options) (SystemdOptions, error) {
	info, err := readRootInfo(rootDir)
	if err != nil {
		return SystemdOptions{}, err
	}
	o.Syslog, o.Mailboxes = "journal", true
	o = o.withDefaults()
	files := map[string]string{
		"/etc/postfix/main.cf":      new(Postfix).mainCf(info, o),
		"/etc/postfix/master.cf":    masterCf(o),
		"/etc/postfix/recipients":   recipients(o, "%[1]s %[1]s/Maildir/\n"),
		"/etc/dovecot/dovecot.conf": dovecotConf(info.Dovecot, o),
		"/etc/dovecot/accounts":     recipients(o, "%s:{PLAIN}"+o.Password+"::::::\n"),
		"/usr/sbin/postconf":        foreignProgram(rootDir, "/usr/sbin/postconf"),
		"/usr/bin/doveconf":         foreignProgram(rootDir, "/usr/bin/doveconf"),
	}
	// The agent's unit hides /etc/dovecot/users.
	files["/etc/dovecot/dovecot.conf"] = strings.ReplaceAll(files["/etc/dovecot/dovecot.conf"], "/etc/dovecot/users", "/etc/dovecot/accounts")
	for _, name := range []string{"postfix-files", "dynamicmaps.cf", "post-install", "postfix-script"} {
		if text, err := os.ReadFile(filepath.Join(rootDir, "etc/postfix", name)); err == nil {
			files["/etc/postfix/"+name] = string(text)
		}
	}
	for _, name := range []string{"/etc/passwd", "/etc/group"} {
		here, err := os.ReadFile(name)
		if err != nil {
			return SystemdOptions{}, err
		}
		files[name] = string(here) + mailUsers(rootFiles[name[1:]])
	}
	postfix := "postfix@-.service"
	if !strings.HasPrefix(info.Dovecot, "2.3") { // Debian 13
		postfix = "postfix.service"
	}
	const inRoot = `[Service]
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
			"dovecot.service": fmt.Sprintf(inRoot, rootDir, "/usr/sbin/dovecot -F"),
			postfix:           fmt.Sprintf(inRoot, rootDir, "/usr/sbin/postfix start-fg"),
		},
		Wants: []string{"dovecot.service", postfix},
		Files: files,
	}, nil
}

// mailUsers are the lines of Postfix's and Dovecot's users and groups.
func mailUsers(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		switch name, _, _ := strings.Cut(line, ":"); name {
		case "postfix", "postdrop", "dovecot", "dovenull", "vmail":
			b.WriteString(line)
		}
	}
	return b.String()
}

// foreignProgram is a script that runs a program of a root where it lies, with the libraries that lie there, over the files of whoever calls it.
func foreignProgram(rootDir, program string) string {
	return "#!/bin/sh\nexec " + foreignCommand(rootDir, program) + ` "$@"` + "\n"
}

func foreignCommand(rootDir, program string) string {
	return fmt.Sprintf(`%[1]s/usr/lib/*-linux-gnu/ld-linux*.so.? --library-path "$(echo %[1]s/usr/lib/*-linux-gnu):%[1]s/usr/lib/postfix:%[1]s/usr/lib/dovecot" %[1]s%[2]s`, rootDir, program)
}
