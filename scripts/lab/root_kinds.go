//go:build linux

package lab

import (
	"fmt"
	"slices"
)

// A Kind identifies the set of packages in a private root file system.
type Kind string

// These constants select the software in a private root file system. Conflicting packages need separate file systems.
const (
	KindPostfix   Kind = "postfix"      // Postfix, with Dovecot for SASL
	KindDovecot   Kind = "dovecot"      // Postfix, Dovecot with its IMAP and POP3 servers, and rsyslog
	KindSieve     Kind = "sieve"        // like KindDovecot, plus plugins that run a script when a user moves a message
	KindExim      Kind = "exim+php"     // Exim, PHP and rsyslog
	KindOpenSMTPD Kind = "opensmtpd"    // OpenSMTPD and rsyslog
	KindSendmail  Kind = "sendmail"     // Sendmail, Cyrus SASL and rsyslog
	KindCourier   Kind = "courier"      // Courier with IMAP and POP3, and rsyslog
	KindCyrus     Kind = "cyrus"        // Cyrus IMAP with POP3 and ManageSieve, and rsyslog
	KindFail2ban  Kind = "fail2ban+nft" // fail2ban, Python and nft
	KindDNS       Kind = "dns"          // unbound, rbldnsd and dig
	KindFilters   Kind = "filters"      // nft, ipset, iptables and xdp-filter
	KindLogrotate Kind = "logrotate"
	KindPromtool  Kind = "promtool" // promtool, which checks Prometheus metrics, rules and queries
	KindCrowdSec  Kind = "crowdsec"
	KindHAProxy   Kind = "haproxy"
	KindRspamd    Kind = "rspamd"
	KindHooks     Kind = "hooks"   // nft and sqlite3, for testing hooks
	KindConfigs   Kind = "configs" // nginx, Apache and syslog-ng, to test the config examples written for them

	KindPassdb23 Kind = "passdb23" // Postfix, Dovecot 2.3 with all password drivers, and their database servers
	KindPassdb24 Kind = "passdb24" // the same with Dovecot 2.4

	KindEximDovecot Kind = "exim+dovecot" // Exim, Dovecot 2.3 with its IMAP and POP3 servers, and rsyslog

	kindResolved Kind = "resolved" // systemd-resolved and the D-Bus daemon

	// The following root file systems are built from a newer Debian release; see suiteByKind.
	KindDocker     Kind = "docker"     // Docker Engine and Compose; the Docker of Debian 12 does not know CAP_BPF
	KindDovecot24  Kind = "dovecot24"  // Dovecot 2.4, which has different config and log formats
	KindSieve24    Kind = "sieve24"    // Dovecot 2.4 with the Sieve plugins
	KindOpenSMTPD7 Kind = "opensmtpd7" // OpenSMTPD 7, needed because TLS and logins fail in 6.8 with OpenSSL 3
	KindQEMU       Kind = "qemu"       // QEMU for x86-64 and arm64; the QEMU of Debian 12 cannot emulate an igb NIC

	// The following root file systems contain a kernel for an emulated machine, each from the Debian release that ships
	// it.
	KindLinux510 Kind = "linux5.10"
	KindLinux61  Kind = "linux6.1"
	KindLinux612 Kind = "linux6.12"
	KindLinux7   Kind = "linux7" // newest kernel in a named Debian release

	KindLinux612ARM64 Kind = "linux6.12-arm64"
)

// archByKind gives the architecture of each kind of root file system that is for an emulated machine. The host cannot
// necessarily run the programs in them.
var archByKind = map[Kind]string{
	KindLinux510:      "amd64",
	KindLinux61:       "amd64",
	KindLinux612:      "amd64",
	KindLinux7:        "amd64",
	KindLinux612ARM64: "arm64",
}

// suiteByKind gives the Debian suite for each kind of root file system that is not built from the default release.
// Programs from another release can run because each file system has its own C library.
var suiteByKind = map[Kind]string{
	KindDebian12:   "bookworm",
	KindDebian13:   "trixie",
	KindDocker:     "trixie",
	KindDovecot24:  "trixie",
	KindOpenSMTPD7: "trixie",
	KindPassdb23:   "bookworm",
	KindPassdb24:   "trixie",
	KindQEMU:       "trixie",
	KindSieve24:    "trixie",

	KindDebian12Rsyslog: "bookworm",
	KindDebian13Rsyslog: "trixie",
	KindDebian12Web:     "bookworm",
	KindEximDovecot:     "bookworm",

	KindDebian12Fail2ban: "bookworm",

	KindLinux510:      "bullseye",
	KindLinux61:       "bookworm",
	KindLinux612:      "trixie",
	KindLinux612ARM64: "trixie",
	KindLinux7:        "forky",
}

// rootPackages lists the packages of each kind of root file system. The first package determines the directory name in
// the cache. Each file system also contains basePackages, the tools that the startup scripts call, including mount,
// which mta_start.sh needs to detach the old root.
var rootPackages = map[Kind][]string{
	KindPostfix:    {"postfix", "postfix-lmdb", "dovecot-core", "sed", "grep", "findutils", "gawk", "diffutils"},
	KindDovecot:    dovecotPackages,
	KindDovecot24:  dovecotPackages,
	KindSieve:      sievePackages,
	KindSieve24:    sievePackages,
	KindPassdb23:   passdbPackages,
	KindPassdb24:   passdbPackages,
	KindExim:       {"exim4-daemon-light", "php-cli", "rsyslog"},
	KindOpenSMTPD:  {"opensmtpd", "rsyslog"},
	KindOpenSMTPD7: {"opensmtpd", "rsyslog"},
	// Debian 12's exim4-daemon-light lacks the dovecot authenticator.
	KindEximDovecot: {
		"exim4-daemon-heavy", "dovecot-core", "dovecot-imapd", "dovecot-pop3d", "rsyslog", "sed", "grep", "gawk",
	},
	KindSendmail: {
		"sendmail-bin", "sendmail-cf", "sensible-mda", "m4", "sasl2-bin", "libsasl2-modules", "rsyslog", "sed", "grep",
	},
	KindCourier: {
		"courier-mta", "courier-imap", "courier-pop", "courier-authlib-userdb", "rsyslog", "sed", "grep", "findutils",
	},
	// The Cyrus packages depend on an MTA, so install dma, which is a small one.
	KindCyrus: {"cyrus-imapd", "cyrus-pop3d", "sasl2-bin", "libsasl2-modules", "dma", "rsyslog"},
	// netbase provides the service names of ports.
	KindFail2ban:  {"fail2ban", "python3", "python3-pyinotify", "nftables", "netbase", "sed", "grep"},
	KindDNS:       {"unbound", "rbldnsd", "bind9-dnsutils"},
	KindFilters:   {"nftables", "ipset", "iptables", "xdp-tools"},
	KindLogrotate: {"logrotate", "gzip"},
	KindPromtool:  {"prometheus"},
	KindCrowdSec:  {"crowdsec"},
	KindHAProxy:   {"haproxy"},
	KindRspamd:    {"rspamd"},
	KindHooks:     {"nftables", "sqlite3"},
	KindDocker:    {"docker.io", "docker-cli", "docker-compose", "iptables", "util-linux", "sed", "tar"},
	KindQEMU:      {"qemu-system-x86", "qemu-system-arm"},
	KindConfigs:   {"nginx", "apache2-bin", "syslog-ng-core"},
	kindResolved:  {"systemd-resolved", "dbus-daemon"},
	KindLinux510:  linuxPackages,
	KindLinux61:   linuxPackages,
	KindLinux612:  linuxPackages,
	KindLinux7:    linuxPackages,
	KindDebian12:  debianPackages,
	KindDebian13:  debianPackages,

	KindDebian12Rsyslog: debianRsyslogPackages,
	KindDebian13Rsyslog: debianRsyslogPackages,
	KindDebian12Web:     debianWebPackages,

	KindDebian12Fail2ban: debianFail2banPackages,

	KindLinux612ARM64: {linuxMetapackagePrefix + "arm64", "busybox-static"},
}

var dovecotPackages = []string{
	"dovecot-core", "dovecot-imapd", "dovecot-pop3d", "postfix", "postfix-lmdb", "rsyslog",
	"sed", "grep", "findutils", "gawk", "diffutils",
}

var sievePackages = append([]string{"dovecot-sieve"}, dovecotPackages...)

var passdbPackages = slices.Concat(dovecotPackages, []string{
	"dovecot-auth-lua", "dovecot-ldap", "dovecot-mysql", "dovecot-pgsql", "dovecot-sqlite",
	"mariadb-server-core", "postgresql", "sqlite3", "slapd", "redis-server", "libpam-modules", "libpam-ldapd",
})

// linuxPackages lists the packages of a root file system that provides an x86-64 kernel.
var linuxPackages = []string{linuxMetapackagePrefix + "amd64", "busybox-static"}

// linuxMetapackagePrefix, followed by an architecture, names the Debian package that depends on the newest kernel of
// its release. The smaller cloud kernels lack the drivers of physical NICs.
const linuxMetapackagePrefix = "linux-image-"

var basePackages = []string{"dash", "coreutils", "mount"}

// ComplainGroup is the GID of the group mxshield-complain in the lab's private root file systems.
const ComplainGroup = 28914

// These are the user and group IDs in the lab's private root file systems. They are fixed here because the maintainer
// scripts that would create the accounts are not run.
const (
	uidPostfix  = 28901
	uidDovecot  = 28902
	uidDovenull = 28903
	gidPostdrop = 28904
	uidExim     = 28905
	uidSMTPD    = 28906
	uidSMTPQ    = 28907
	uidSendmail = 28908
	uidSubmit   = 28909
	uidUser     = 28910
	gidSASL     = 28911
	uidCourier  = 28912
	uidCyrus    = 28913
	gidMail     = 8 // standard GID of the mail group
)

// rootFiles holds the configuration files that are written to a root file system whose maintainer scripts are not run.
var rootFiles = map[string]string{
	"etc/passwd": fmt.Sprintf(`root:x:0:0:root:/root:/bin/sh
mail:x:8:8:mail:/var/mail:/bin/false
nobody:x:65534:65534:nobody:/nonexistent:/bin/false
postfix:x:%[1]d:%[1]d:Postfix:/var/spool/postfix:/bin/false
dovecot:x:%[2]d:%[2]d:Dovecot:/nonexistent:/bin/false
dovenull:x:%[3]d:%[3]d:Dovecot login:/nonexistent:/bin/false
Debian-exim:x:%[4]d:%[4]d:Exim:/var/spool/exim4:/bin/false
opensmtpd:x:%[5]d:%[5]d:OpenSMTPD:/var/lib/opensmtpd/empty:/bin/false
opensmtpq:x:%[6]d:%[6]d:OpenSMTPD queue:/var/lib/opensmtpd/empty:/bin/false
smmta:x:%[7]d:%[7]d:Sendmail:/var/lib/sendmail:/bin/false
smmsp:x:%[8]d:%[8]d:Sendmail submission:/var/lib/sendmail:/bin/false
vmail:x:%[9]d:%[9]d:mailboxes:/var/vmail:/bin/false
courier:x:%[10]d:%[10]d:Courier:/var/lib/courier:/bin/false
cyrus:x:%[11]d:%[12]d:Cyrus:/var/spool/cyrus:/bin/sh
`, uidPostfix, uidDovecot, uidDovenull, uidExim, uidSMTPD, uidSMTPQ, uidSendmail, uidSubmit,
		uidUser, uidCourier, uidCyrus, gidMail),
	"etc/group": fmt.Sprintf(`root:x:0:
adm:x:4:
mail:x:8:
nogroup:x:65534:
postfix:x:%d:
dovecot:x:%d:
dovenull:x:%d:
postdrop:x:%d:
Debian-exim:x:%d:
opensmtpd:x:%d:
opensmtpq:x:%d:
smmta:x:%d:
smmsp:x:%d:
vmail:x:%d:
sasl:x:%d:
courier:x:%d:
mxshield-complain:x:%d:
`, uidPostfix, uidDovecot, uidDovenull, gidPostdrop, uidExim, uidSMTPD, uidSMTPQ, uidSendmail, uidSubmit,
		uidUser, gidSASL, uidCourier, ComplainGroup),
	"etc/nsswitch.conf": "passwd: files\ngroup: files\nshadow: files\nhosts: files dns\n" +
		"services: files\nprotocols: files\n",
	"etc/hosts": "127.0.0.1 localhost\n::1 localhost\n",
	// No resolver listens on this address, so lookups fail immediately and never leave the lab.
	"etc/resolv.conf": "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n",
}
