//go:build linux

package lab

// sendmailRecipe tells StartDaemon how to run Sendmail in a private root file system. The generated files are mounted
// at /etc/lab. The script compiles sendmail.mc and the lookup tables from them, and creates the SASL users.
var sendmailRecipe = daemonRecipe{
	displayName: "Sendmail",
	packageName: "sendmail-bin",
	bindMounts:  []string{"conf:etc/lab", "log:var/log"},
	configFiles: sendmailFiles,
	syslogOnly:  true,
	startScript: `
		cp /etc/lab/Sendmail.conf /usr/lib/sasl2/Sendmail.conf
		cp /etc/lab/Sendmail.conf /etc/mail/sasl/Sendmail.conf
		cp /etc/lab/local-host-names /etc/lab/submit.cf /etc/mail/
		m4 -D_CF_DIR_=/usr/share/sendmail/cf/ /usr/share/sendmail/cf/m4/cf.m4 /etc/lab/sendmail.mc >/etc/mail/sendmail.cf
		cat /etc/lab/hosts >>/etc/hosts
		# Without a name server, DNS lookups would fail each relay test temporarily. Only a DNSBL needs DNS.
		hosts=files
		! grep -q dnsbl /etc/lab/sendmail.mc || hosts='files dns'
		printf '%s\n' 'passwd: files' 'group: files' "hosts: $hosts" >/etc/nsswitch.conf
		: >/etc/mail/aliases
		sendmail -bi >/dev/null
		makemap hash /etc/mail/virtusertable </etc/lab/virtusertable
		makemap hash /etc/mail/access </etc/lab/access
		while read -r user password; do
			printf %s "$password" | saslpasswd2 -p -c -u mx1.example.org "$user" 2>/dev/null
		done </etc/lab/passwords
		exec /usr/sbin/sendmail -bD -q30m`,
}

// sendmailFiles returns the configuration files for Sendmail. The text of sendmail.mc is pieced together, because m4
// opens a quotation with a backtick, which a raw string cannot contain. o.Extra is inserted before the mailer
// definitions.
func sendmailFiles(o Options) (map[string]string, error) {
	const maxUsers = 3
	return map[string]string{
		"conf/passwords":        saslPasswords(o, maxUsers),
		"conf/hosts":            "127.0.0.1 " + o.Hostname + "\n", // avoids a DNS query for Sendmail's own name
		"conf/local-host-names": "example.org\n",
		"conf/submit.cf":        "",
		"conf/access":           "GreetPause:198.18.77\t500\n",
		"conf/virtusertable":    formatRecipients(o, "%s nobody\n"),
		"conf/Sendmail.conf":    "pwcheck_method: auxprop\nauxprop_plugin: sasldb\nmech_list: PLAIN LOGIN\n",
		"conf/sendmail.mc": `divert(0)dnl
OSTYPE(` + "`debian')dnl" + `
DOMAIN(` + "`debian-mta')dnl" + `
define(` + "`LOCAL_MAILER_PATH', `/bin/sh')dnl" + `
define(` + "`LOCAL_MAILER_ARGS', `sh -c cat $u')dnl" + `
define(` + "`confDOMAIN_NAME', `" + o.Hostname + "')dnl" + `
define(` + "`confDONT_PROBE_INTERFACES', `true')dnl" + `
define(` + "`confTO_IDENT', `0')dnl" + `
define(` + "`confREFUSE_LA', `9999')dnl" + `
define(` + "`confQUEUE_LA', `9999')dnl" + `
define(` + "`confAUTH_MECHANISMS', `PLAIN LOGIN')dnl" + `
TRUST_AUTH_MECH(` + "`PLAIN LOGIN')dnl" + `
FEATURE(` + "`use_cw_file')dnl" + `
FEATURE(` + "`no_default_msa')dnl" + `
FEATURE(` + "`nocanonify')dnl" + `
FEATURE(` + "`accept_unresolvable_domains')dnl" + `
FEATURE(` + "`access_db')dnl" + `
FEATURE(` + "`greet_pause', `0')dnl" + `
FEATURE(` + "`virtusertable')dnl" + `
VIRTUSER_DOMAIN(` + "`example.org')dnl" + `
DAEMON_OPTIONS(` + "`Family=inet, Name=MTA-v4, Port=25')dnl" + `
DAEMON_OPTIONS(` + "`Family=inet6, Name=MTA-v6, Port=25')dnl" + `
DAEMON_OPTIONS(` + "`Family=inet, Name=MSP-v4, Port=587')dnl" + `
` + o.Extra + `
MAILER_DEFINITIONS
MAILER(` + "`local')dnl" + `
MAILER(` + "`smtp')dnl" + `
`}, nil
}
