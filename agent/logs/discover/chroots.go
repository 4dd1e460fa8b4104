package discover

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// rsyslog can have further sockets, whose lines bypass the journal. One may serve a container with a mail server, and
// the syslog file must then be read. Another serves only the chroot of SFTP, PHP or a daemon: a mail server of the host
// connects to journald before it enters a chroot. rsyslog's configuration does not show the difference, so this file
// looks at the directory. If nothing is known about it, the socket is assumed to serve a container.

var (
	chrootSocket = regexp.MustCompile(`(/[^\s"]+)/dev/log\b`)

	// chrootSetting matches the settings of sshd and PHP-FPM, and chrootVariable a variable in their values.
	chrootSetting  = regexp.MustCompile(`(?im)^\s*(?:ChrootDirectory\s+|chroot\s*=\s*)"?(/[^\s"]+)`)
	chrootVariable = regexp.MustCompile(`%[uU]|\$pool`)

	// usualChroot matches the directories that packages and manuals choose for a chroot.
	usualChroot = regexp.MustCompile(`^/(var/spool/postfix|home/|(var|srv)/www|var/empty)|` +
		`chroot|jail|sftp|/(haproxy|named|bind9?|unbound|ntp|dhcp6?)(/|$)`)
)

var chrootConfigs = []string{
	"/etc/ssh/sshd_config", "/etc/ssh/sshd_config.d/*.conf", "/etc/php/*/fpm/pool.d/*.conf", "/etc/php-fpm.d/*.conf",
}

// mailServerPrograms are the files that show that a mail server is installed, relative to the root directory.
var mailServerPrograms = []string{
	"usr/sbin/postfix", "usr/sbin/exim", "usr/sbin/exim4", "usr/sbin/smtpd", "usr/sbin/dovecot",
}

// isChrootSocket reports whether an input of rsyslog is the socket of a chroot in which no mail server is installed.
func isChrootSocket(opts *Options, input string) bool {
	match := chrootSocket.FindStringSubmatch(input)
	if match == nil {
		return false
	}

	dir := filepath.Clean(match[1])
	isChroot := usualChroot.MatchString(dir) || isConfiguredChroot(opts, dir)
	return isChroot && !hasMailServer(opts.underRoot(dir))
}

// isConfiguredChroot reports whether sshd or PHP-FPM uses a directory as a chroot.
func isConfiguredChroot(opts *Options, dir string) bool {
	config, _ := readConfig(opts, chrootConfigs...)
	return slices.ContainsFunc(chrootSetting.FindAllStringSubmatch(config, -1), func(setting []string) bool {
		pattern := chrootVariable.ReplaceAllString(strings.TrimSuffix(setting[1], "/"), "*")
		matches, _ := filepath.Match(pattern, dir)
		return matches
	})
}

// hasMailServer reports whether root has installed a mail server below a directory. The user of a chroot can create
// other files there, and links to the host's programs.
func hasMailServer(dir string) bool {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return false
	}
	defer root.Close()

	return slices.ContainsFunc(mailServerPrograms, func(program string) bool {
		info, err := root.Stat(program)
		if err != nil {
			return false
		}
		stat, ok := info.Sys().(*syscall.Stat_t)
		return ok && stat.Uid == 0 && info.Mode().IsRegular()
	})
}
