//go:build linux

package lab

// cyrusRecipe tells StartDaemon how to run Cyrus IMAP in a private root file system. The generated files are mounted at
// /etc/lab. The script copies the configuration into place, and creates the SASL users.
var cyrusRecipe = daemonRecipe{
	displayName: "Cyrus",
	packageName: "cyrus-imapd",
	bindMounts:  []string{"conf:etc/lab", "log:var/log"},
	configFiles: cyrusFiles,
	syslogOnly:  true,
	startScript: `
		cp /etc/lab/imapd.conf /etc/lab/cyrus.conf /etc/
		install -d -o cyrus -g mail -m 755 /run/cyrus /run/cyrus/proc /run/cyrus/lock /run/cyrus/socket
		install -d -o cyrus -g mail /var/lib/cyrus/db /var/lib/cyrus/socket
		while read -r user password; do
			printf %s "$password" | saslpasswd2 -p -c -u "$(uname -n)" "$user"
		done </etc/lab/passwords
		chown cyrus:mail /etc/sasldb2
		exec /usr/sbin/cyrmaster`,
}

// cyrusFiles returns the configuration files for Cyrus. They disable the default three-second delay after a failed
// login, which would slow down the tests.
func cyrusFiles(o Options) (map[string]string, error) {
	const maxUsers = 6
	return map[string]string{
		"conf/passwords": saslPasswords(o, maxUsers),
		"conf/imapd.conf": `configdirectory: /var/lib/cyrus
proc_path: /run/cyrus/proc
mboxname_lockpath: /run/cyrus/lock
lmtpsocket: /run/cyrus/socket/lmtp
idlesocket: /run/cyrus/socket/idle
notifysocket: /run/cyrus/socket/notify
defaultpartition: default
partition-default: /var/spool/cyrus/mail
sievedir: /var/spool/sieve
servername: ` + o.Hostname + `
autocreate_quota: 0
umask: 077
allowplaintext: yes
failedloginpause: 0
sasl_pwcheck_method: auxprop
sasl_auxprop_plugin: sasldb
sasl_mech_list: PLAIN LOGIN CRAM-MD5
syslog_prefix: cyrus
` + o.Extra,
		"conf/cyrus.conf": `START {
  recover cmd="ctl_cyrusdb -r"
}
SERVICES {
  imap cmd="imapd" listen="imap" prefork=1 maxchild=100
  pop3 cmd="pop3d" listen="pop3" prefork=1 maxchild=100
  sieve cmd="timsieved" listen="4190" prefork=1 maxchild=100
}
EVENTS {
}
`,
	}, nil
}
