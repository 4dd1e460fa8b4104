//go:build linux

package lab

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// postInstallSteps lists, for each kind of root file system, the steps that replace its maintainer scripts. The lab
// only unpacks Debian's packages, so the directories, links and permissions that those scripts would set up are
// missing. Each step gets the directory of the root file system.
var postInstallSteps = map[Kind][]func(root string) error{
	KindPostfix:   {postInstallPostfix},
	KindDovecot:   dovecotPostInstallSteps,
	KindDovecot24: dovecotPostInstallSteps,
	KindSieve:     dovecotPostInstallSteps,
	KindSieve24:   dovecotPostInstallSteps,
	KindPassdb23:  dovecotPostInstallSteps,
	KindPassdb24:  dovecotPostInstallSteps,
	KindExim: {
		mkdirStep("var/spool/exim4", uidExim, uidExim, 0o750),
		mkdirStep("etc/exim4", 0, 0, 0o755),
		symlinkStep("exim4", "usr/sbin/exim"),
	},
	KindEximDovecot: {
		mkdirStep("var/spool/exim4", uidExim, uidExim, 0o750),
		mkdirStep("var/lib/dovecot", 0, 0, 0o755),
		symlinkStep("exim4", "usr/sbin/exim"),
		symlinkStep("gawk", "usr/bin/awk"),
	},
	KindOpenSMTPD:  openSMTPDPostInstallSteps,
	KindOpenSMTPD7: openSMTPDPostInstallSteps,
	KindSendmail: {
		mkdirStep("var/spool/mqueue", uidSendmail, uidSubmit, 0o2750),
		mkdirStep("var/spool/mqueue-client", uidSubmit, uidSubmit, 0o2770),
		mkdirStep("run/sendmail/mta", uidSendmail, uidSubmit, 0o755),
		mkdirStep("var/lib/sendmail", uidSendmail, uidSubmit, 0o755),
		mkdirStep("etc/mail/sasl", 0, 0, 0o755),
		// update-alternatives would normally create these links.
		symlinkStep("../libexec/sendmail/sendmail", "usr/sbin/sendmail"),
		symlinkStep("../libexec/sendmail/makemap", "usr/sbin/makemap"),
	},
	KindCourier: {
		mkdirStep("var/vmail", uidUser, uidUser, 0o700),
		mkdirStep("var/lib/courier", uidCourier, uidCourier, 0o750),
		mkdirStep("var/lib/courier/allfilters", uidCourier, uidCourier, 0o750),
		mkdirStep("var/lib/courier/filters", uidCourier, uidCourier, 0o750),
		mkdirStep("var/lib/courier/msgq", uidCourier, uidCourier, 0o750),
		mkdirStep("var/lib/courier/msgs", uidCourier, uidCourier, 0o750),
		mkdirStep("var/lib/courier/track", uidCourier, uidCourier, 0o750),
		mkdirStep("var/lib/courier/tmp", uidCourier, uidCourier, 0o770),
		permissionsStep("usr/lib/courier/courier/submitmkdir", uidCourier, uidCourier, 0o4755),
		symlinkStep("makedat.courier", "usr/bin/makedat"),
		symlinkStep("maildirmake.courier", "usr/bin/maildirmake"),
	},
	KindCyrus: {
		mkdirStep("var/lib/cyrus", uidCyrus, gidMail, 0o750),
		mkdirStep("var/spool/cyrus", uidCyrus, gidMail, 0o755),
		mkdirStep("var/spool/sieve", uidCyrus, gidMail, 0o755),
	},
	KindFail2ban: {
		mkdirStep("run/fail2ban", 0, 0, 0o755),
		mkdirStep("var/lib/fail2ban", 0, 0, 0o755),
		mkdirStep("etc/lab", 0, 0, 0o755),
	},
}

var dovecotPostInstallSteps = []func(root string) error{
	postInstallPostfix,
	mkdirStep("var/vmail", uidUser, uidUser, 0o700),
}

var openSMTPDPostInstallSteps = []func(root string) error{
	mkdirStep("var/lib/opensmtpd/empty", 0, 0, 0o711),
	mkdirStep("var/spool/smtpd", 0, 0, 0o711),
	mkdirStep("etc/lab", 0, 0, 0o755),
	permissionsStep("usr/sbin/smtpctl", 0, uidSMTPQ, 0o2755),
}

// mkdirStep returns a step that creates a directory with the given owner, group and mode.
func mkdirStep(name string, uid, gid int, mode uint32) func(string) error {
	return func(root string) error {
		if err := os.MkdirAll(filepath.Join(root, name), 0o755); err != nil {
			return err
		}
		return setPermissions(filepath.Join(root, name), uid, gid, mode)
	}
}

// permissionsStep returns a step that sets the owner, group and mode of a file.
func permissionsStep(name string, uid, gid int, mode uint32) func(string) error {
	return func(root string) error { return setPermissions(filepath.Join(root, name), uid, gid, mode) }
}

func setPermissions(path string, uid, gid int, mode uint32) error {
	if err := os.Chown(path, uid, gid); err != nil {
		return err
	}
	return unix.Chmod(path, mode) // must follow chown, which clears the setuid and setgid bits
}

// symlinkStep returns a step that creates the symbolic link name, unless it exists.
func symlinkStep(target, name string) func(string) error {
	return func(root string) error {
		if err := os.Symlink(target, filepath.Join(root, name)); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
		return nil
	}
}

func postInstallPostfix(root string) error {
	for _, dir := range []string{"var/lib/postfix", "var/lib/dovecot", "etc/postfix", "etc/dovecot"} {
		if err := os.MkdirAll(filepath.Join(root, dir), 0o755); err != nil {
			return err
		}
	}

	// update-alternatives would normally create this link.
	if err := symlinkStep("gawk", "usr/bin/awk")(root); err != nil {
		return err
	}

	// Register the plugin for LMDB tables.
	if _, err := os.Stat(filepath.Join(root, "usr/lib/postfix/postfix-lmdb.so")); err == nil {
		line := "lmdb\tpostfix-lmdb.so\tdict_lmdb_open\tmkmap_lmdb_open\n"
		if err := os.WriteFile(filepath.Join(root, "etc/postfix/dynamicmaps.cf"), []byte(line), 0o644); err != nil {
			return err
		}
	}

	for _, name := range []string{"usr/sbin/postdrop", "usr/sbin/postqueue"} {
		if err := setPermissions(filepath.Join(root, name), 0, gidPostdrop, 0o2755); err != nil {
			return err
		}
	}
	return os.Chown(filepath.Join(root, "var/lib/postfix"), uidPostfix, uidPostfix)
}
