//go:build linux

package lab

import "fmt"

// A Kind is what a private root holds.
type Kind string

// The kinds of root. Packages that conflict with each other need roots of their
// own.
const (
	KindPostfix   Kind = "postfix"      // Postfix, and Dovecot as its SASL server
	KindDovecot   Kind = "dovecot"      // the same, Dovecot's IMAP and POP3, and rsyslog
	KindSieve     Kind = "sieve"        // as KindDovecot, with the plugins that run a script when somebody moves a mail
	KindExim      Kind = "exim+php"     // Exim, PHP and rsyslog
	KindOpenSMTPD Kind = "opensmtpd"    // OpenSMTPD and rsyslog
	KindSendmail  Kind = "sendmail"     // Sendmail, Cyrus SASL and rsyslog
	KindCourier   Kind = "courier"      // Courier with IMAP and POP3, and rsyslog
	KindCyrus     Kind = "cyrus"        // Cyrus IMAP with POP3 and ManageSieve, and rsyslog
	KindFail2ban  Kind = "fail2ban+nft" // fail2ban, its Python, and nft
	KindDNS       Kind = "dns"          // unbound, rbldnsd and dig
	KindFilters   Kind = "filters"      // nft, ipset, iptables and xdp-filter
	KindLogrotate Kind = "logrotate"
	KindPromtool  Kind = "promtool" // checks metrics, rules and queries of Prometheus
	KindCrowdSec  Kind = "crowdsec"
	KindHooks     Kind = "hooks"   // nft and sqlite3
	KindConfigs   Kind = "configs" // nginx, Apache and syslog-ng, to check what is written for them

	// The same from a newer release, on Debian only; see otherSuites.
	KindDovecot24  Kind = "dovecot24"  // Dovecot 2.4, whose configuration and log are others
	KindSieve24    Kind = "sieve24"    // the same with KindSieve's plugins
	KindOpenSMTPD7 Kind = "opensmtpd7" // OpenSMTPD 7; 6.8 has no TLS under OpenSSL 3, and so no logins

	// Kernels, for an emulated machine, each from its release of Debian.
	KindLinux510 Kind = "linux5.10"
	KindLinux61  Kind = "linux6.1"
	KindLinux612 Kind = "linux6.12"
	KindLinux7   Kind = "linux7" // the newest that a named release has
)

// otherSuites are the kinds of root that are made from a certain release, not
// the machine's: a root has its own C library.
var otherSuites = map[Kind]string{
	KindDovecot24: "trixie", KindSieve24: "trixie", KindOpenSMTPD7: "trixie", KindDebian12: "bookworm", KindDebian13: "trixie",
	KindLinux510: "bullseye", KindLinux61: "bookworm", KindLinux612: "trixie", KindLinux7: "forky",
}

// A root's contents: the package that gives it its name, and the others. What
// the start-up scripts of the lab and of the servers call is in all of them.
// mount is for leaving the old root behind (see mta_start.sh).
var rootPackages = map[Kind][]string{
	KindPostfix: {"postfix", "postfix-lmdb", "dovecot-core", "sed", "grep", "findutils", "gawk", "diffutils"},
	KindDovecot: {"dovecot-core", "dovecot-imapd", "dovecot-pop3d", "postfix", "postfix-lmdb", "rsyslog",
		"sed", "grep", "findutils", "gawk", "diffutils"},
	KindDovecot24: {"dovecot-core", "dovecot-imapd", "dovecot-pop3d", "postfix", "postfix-lmdb", "rsyslog",
		"sed", "grep", "findutils", "gawk", "diffutils"},
	KindSieve: {"dovecot-sieve", "dovecot-core", "dovecot-imapd", "dovecot-pop3d", "postfix", "postfix-lmdb", "rsyslog",
		"sed", "grep", "findutils", "gawk", "diffutils"},
	KindSieve24: {"dovecot-sieve", "dovecot-core", "dovecot-imapd", "dovecot-pop3d", "postfix", "postfix-lmdb", "rsyslog",
		"sed", "grep", "findutils", "gawk", "diffutils"},
	KindExim:       {"exim4-daemon-light", "php-cli", "rsyslog"},
	KindOpenSMTPD:  {"opensmtpd", "rsyslog"},
	KindOpenSMTPD7: {"opensmtpd", "rsyslog"},
	KindSendmail:   {"sendmail-bin", "sendmail-cf", "sensible-mda", "m4", "sasl2-bin", "libsasl2-modules", "rsyslog", "sed", "grep"},
	KindCourier:    {"courier-mta", "courier-imap", "courier-pop", "courier-authlib-userdb", "rsyslog", "sed", "grep", "findutils"},
	KindCyrus:      {"cyrus-imapd", "cyrus-pop3d", "sasl2-bin", "libsasl2-modules", "dma", "rsyslog"},  // it wants a mail server: dma is small
	KindFail2ban:   {"fail2ban", "python3", "python3-pyinotify", "nftables", "netbase", "sed", "grep"}, // netbase: the names of ports
	KindDNS:        {"unbound", "rbldnsd", "bind9-dnsutils"},
	KindFilters:    {"nftables", "ipset", "iptables", "xdp-tools"},
	KindLogrotate:  {"logrotate", "gzip"},
	KindPromtool:   {"prometheus"},
	KindCrowdSec:   {"crowdsec"},
	KindHooks:      {"nftables", "sqlite3"},
	KindConfigs:    {"nginx", "apache2-bin", "syslog-ng-core"},
	KindLinux510:   linuxPackages,
	KindLinux61:    linuxPackages,
	KindLinux612:   linuxPackages,
	KindLinux7:     linuxPackages,
	KindDebian12:   debianPackages,
	KindDebian13:   debianPackages,
}

// depmod reads compressed modules by a library it does not depend on: without, no module depends on another.
var linuxPackages = []string{linuxMeta, "busybox-static", "kmod", "liblzma5"}

// linuxMeta depends on the newest kernel of its release.
const linuxMeta = "linux-image-cloud-amd64"

var anyRoot = []string{"dash", "coreutils", "mount"}

// ComplainGroup is the number of the group mxshield-complain in a private root.
const ComplainGroup = 28914

// Users of the private root, by number: maintainer scripts, which would have
// made them, are not run.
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
	gidMail     = 8 // as everywhere
)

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
`, uidPostfix, uidDovecot, uidDovenull, uidExim, uidSMTPD, uidSMTPQ, uidSendmail, uidSubmit, uidUser, uidCourier, uidCyrus, gidMail),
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
`, uidPostfix, uidDovecot, uidDovenull, gidPostdrop, uidExim, uidSMTPD, uidSMTPQ, uidSendmail, uidSubmit, uidUser, gidSASL, uidCourier, ComplainGroup),
	"etc/nsswitch.conf": "passwd: files\ngroup: files\nshadow: files\nhosts: files dns\nservices: files\nprotocols: files\n",
	"etc/hosts":         "127.0.0.1 localhost\n::1 localhost\n",
	// Nobody answers there: a lookup fails at once instead of leaving the lab.
	"etc/resolv.conf": "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n",
}
