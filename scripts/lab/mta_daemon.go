//go:build linux

package lab

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Daemon is a running Exim, OpenSMTPD, Sendmail, Courier or Cyrus server. Like the lab's Postfix, it accepts mail and
// logins for user1@example.org to userN@example.org on ports 25 and 587. Exim delivers to mail/ADDRESS/Maildir in its
// working directory, and the others discard the mail. Cyrus does not serve SMTP, and its user names have no domain.
type Daemon struct {
	server
	kind       Kind
	version    string
	logFile    string // log path relative to the working directory
	usesSyslog bool
}

var _ MTA = (*Daemon)(nil)

// daemonRecipe describes how to configure and start one kind of mail server.
type daemonRecipe struct {
	displayName string
	packageName string
	bindMounts  []string
	configFiles func(o Options) (map[string]string, error)
	startScript string
	logFile     string // path of the server's own log file, relative to the working directory
	syslogOnly  bool   // whether the server can log only through syslog
}

var daemonRecipes = map[Kind]daemonRecipe{
	KindExim:       eximRecipe,
	KindCourier:    courierRecipe,
	KindCyrus:      cyrusRecipe,
	KindOpenSMTPD:  opensmtpdRecipe,
	KindOpenSMTPD7: opensmtpdRecipe,
	KindSendmail:   sendmailRecipe,
}

var eximRecipe = daemonRecipe{
	displayName: "Exim",
	packageName: "exim4-daemon-light",
	bindMounts:  []string{"conf:etc/exim4", "log:var/log", "mail:var/vmail"},
	configFiles: eximFiles,
	logFile:     "log/exim/mainlog",
	startScript: `
		install -d -o Debian-exim -g Debian-exim -m 755 /var/log/exim
		install -d -o vmail -g vmail -m 700 /var/vmail
		exec /usr/sbin/exim4 -bdf -q30m`,
}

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

var courierRecipe = daemonRecipe{
	displayName: "Courier",
	packageName: "courier-mta",
	bindMounts:  []string{"conf:etc/lab", "log:var/log"},
	configFiles: courierFiles,
	syslogOnly:  true,
	startScript: `
		install -d -o root -g courier -m 775 /run/courier
		install -d -o courier -g courier -m 750 /run/courier/authdaemon
		cd /etc/lab
		cp me defaultdomain hosteddomains.txt esmtpacceptmailfor locals userdb /etc/courier/
		mv /etc/courier/hosteddomains.txt /etc/courier/hosteddomains/lab
		chmod 700 /etc/courier/userdb
		chmod 600 /etc/courier/userdb
		for f in authdaemonrc courierd esmtpd esmtpd-msa imapd pop3d; do
			cat add.$f >>/etc/courier/$f
		done
		: >/etc/environment
		: >/etc/courier/dhparams.pem
		makehosteddomains
		makesmtpaccess
		makealiases
		makeuserdb
		maildirmake /var/vmail/Maildir
		chown -R vmail:vmail /var/vmail
		authdaemond start
		courier start
		for s in esmtpd esmtpd-msa imapd pop3d; do
			$s start
		done
		# All of these daemonize, so this shell stays as PID 1 to reap them.
		trap "exit 0" TERM
		while :; do
			sleep 3600 &
			wait $!
		done`,
}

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

var opensmtpdRecipe = daemonRecipe{
	displayName: "OpenSMTPD",
	packageName: "opensmtpd",
	bindMounts:  []string{"conf:etc/lab", "log:var/log"},
	configFiles: opensmtpdFiles,
	syslogOnly:  true,
	startScript: `
		install -d -o vmail -g vmail /var/vmail
		mkdir -p /etc/ssl/certs
		cp /etc/lab/mx.crt /etc/ssl/certs/ca-certificates.crt
		hash=$(smtpctl encrypt "$(cat /etc/lab/password)")
		while read -r name; do echo "$name $hash"; done </etc/lab/names >/etc/lab/passwords
		exec /usr/sbin/smtpd -F -f /etc/lab/smtpd.conf`,
}

// StartDaemon starts the mail server from rootDir (see Root) on host, like StartPostfix. It returns once ports 25 and
// 587 send a greeting. For Courier it also waits for ports 143 and 110, and for Cyrus it waits only for 143, 110 and
// 4190. It uses the options Recipients, Password, Hostname, Resolver, Syslog, Extra and Edit, and for Exim also TLS.
func StartDaemon(ctx context.Context, host *Host, kind Kind, rootDir, workDir string, o Options) (*Daemon, error) {
	recipe, ok := daemonRecipes[kind]
	if !ok {
		return nil, fmt.Errorf("StartDaemon does not support mail server %s", kind)
	}
	o = o.withDefaults()
	if recipe.syslogOnly && o.Syslog == "" {
		o.Syslog = "iso"
	}

	info, err := readRootInfo(rootDir)
	if err != nil {
		return nil, err
	}
	if workDir, err = filepath.Abs(workDir); err != nil {
		return nil, err
	}
	if strings.ContainsAny(workDir+rootDir, ":,") {
		return nil, fmt.Errorf("overlay mount paths must not contain a colon or comma: %s, %s", workDir, rootDir)
	}

	d := &Daemon{
		kind:       kind,
		version:    info.version(recipe.packageName),
		usesSyslog: o.Syslog != "",
		logFile:    "log/mail.log",
	}
	if !d.usesSyslog {
		d.logFile = recipe.logFile
	}
	d.server = server{
		host:           host,
		workDir:        workDir,
		name:           recipe.displayName,
		bindMounts:     recipe.bindMounts,
		diagnosticLogs: []string{"console.log", d.logFile},
	}

	files, err := recipe.configFiles(o)
	if err != nil {
		return nil, err
	}
	script := recipe.startScript
	if d.usesSyslog {
		files["conf/rsyslog.conf"] = rsyslogConf(o)
		target, _, _ := strings.Cut(recipe.bindMounts[0][len("conf:"):], ":")
		script = startSyslogScript + " /" + target + "/rsyslog.conf\n" + script
	}
	if err := d.writeWorkDir(files, o); err != nil {
		return nil, fmt.Errorf("configure %s: %w", recipe.displayName, err)
	}

	if kind == KindSendmail && !strings.Contains(o.Extra, "Family=inet6") {
		// Make IPv6 sockets IPv6-only, because Sendmail binds separate IPv4 and IPv6 sockets to the same port.
		if err := host.Sysctl("net/ipv6/bindv6only", "1"); err != nil {
			return nil, err
		}
	}

	if err := d.start(rootDir, script, o); err != nil {
		return nil, fmt.Errorf("start %s: %w", recipe.displayName, err)
	}
	if err := host.lab.stopOnClose(d); err != nil {
		return nil, errors.Join(err, d.Stop())
	}

	ports := []uint16{25, 587}
	switch kind {
	case KindCourier:
		ports = append(ports, 143, 110)
	case KindCyrus:
		ports = []uint16{143, 110, 4190}
	}
	for _, port := range ports {
		if err := d.awaitGreeting(ctx, port); err != nil {
			return nil, errors.Join(fmt.Errorf("start %s: %w", recipe.displayName, err), d.Stop())
		}
	}
	return d, nil
}

// Name returns the server's name and version.
func (d *Daemon) Name() string { return d.name + " " + d.version }

// LogPath returns the path of the mail log, as seen from outside the server's private root file system. The log is
// Exim's main log or the file that rsyslog writes.
func (d *Daemon) LogPath() string { return d.path(d.logFile) }

// Bin returns the directory to prepend to PATH. The directory contains no files, because only Postfix has a postconf
// command.
func (d *Daemon) Bin() string { return d.path("bin") }

// Rotate renames the log by appending ".1" to its path. If the server logs through rsyslog, Rotate waits for the new
// file.
func (d *Daemon) Rotate() error {
	if d.usesSyslog {
		return d.rotateSyslog(d.LogPath())
	}
	// Each Exim process reopens the log files, so no signal is needed.
	return os.Rename(d.LogPath(), d.LogPath()+".1")
}

// inboxPath returns the file to which OpenSMTPD and Courier deliver mail.
func (o Options) inboxPath() string {
	if o.Inbox {
		return "/tmp/inbox"
	}
	return "/dev/null"
}

// Inbox returns the concatenated text of all delivered messages. Except for Exim, it requires Options.Inbox.
func (d *Daemon) Inbox() string {
	if d.kind == KindExim {
		var all []byte
		paths, _ := filepath.Glob(d.path("mail/*/Maildir/new/*"))
		for _, path := range paths {
			text, _ := os.ReadFile(path)
			all = append(all, text...)
		}
		return string(all)
	}

	// The inbox file is in the upper directory of the overlay file system or, without an overlay, in the copy of the
	// root file system.
	for _, root := range []string{"upper", "root"} {
		if b, err := os.ReadFile(d.path(root + "/tmp/inbox")); err == nil {
			return string(b)
		}
	}
	return ""
}

func eximFiles(o Options) (map[string]string, error) {
	log := "log_file_path = /var/log/exim/%slog"
	if o.Syslog != "" {
		log = "log_file_path = syslog"
	}

	main, acl, _ := strings.Cut(o.Extra, "\nbegin acl\n")
	if !strings.Contains(main, "host_lookup =") { // Exim rejects an option that is set twice
		main = "host_lookup =\n" + main
	}
	if !strings.Contains(acl, "acl_check_rcpt:") {
		// These are the rules from Exim's example configuration, without those that query DNS.
		acl += `
acl_check_rcpt:
  accept  hosts = :
  deny    message = Restricted characters in address
          domains = +local_domains
          local_parts = ^[.] : ^.*[@%!/|]
  accept  authenticated = *
  require message = relay not permitted
          domains = +local_domains
  require verify = recipient
  accept
`
	}
	acl += `
acl_lab_connect:
  accept  hosts = ` + GreetDelay4.String() + `
          delay = 1s
  accept
`

	tls := "tls_advertise_hosts ="
	var cert, key string
	if o.TLS {
		var err error
		cert, key, err = selfSignedCert(o.Hostname)
		if err != nil {
			return nil, err
		}
		tls = "tls_certificate = /etc/exim4/mx.pem"
	}

	return map[string]string{
		"conf/mx.pem": cert + key,
		"conf/users":  formatLocalParts(o, "%[1]s: %[1]s\n"),
		"conf/exim4.conf": `primary_hostname = ` + o.Hostname + `
domainlist local_domains = example.org
acl_smtp_rcpt = acl_check_rcpt
acl_smtp_connect = acl_lab_connect
daemon_smtp_ports = 25 : 587
rfc1413_hosts =
` + tls + `
never_users = root
ignore_bounce_errors_after = 0s
` + log + "\n" + main + `
begin acl
` + acl + `
begin routers
local:
  driver = accept
  domains = +local_domains
  local_parts = lsearch;/etc/exim4/users
  transport = mailbox

begin transports
mailbox:
  driver = appendfile
  directory = /var/vmail/$local_part_data@example.org/Maildir
  maildir_format
  user = vmail

begin retry
*  *  F,2h,15m

begin authenticators
plain_server:
  driver = plaintext
  public_name = PLAIN
  server_prompts = :
  server_condition = ${if and{{eq{$auth3}{` + o.Password + `}}{match{$auth2}{\N^user[0-9]+@example\.org$\N}}}}
  server_set_id = $auth2
login_server:
  driver = plaintext
  public_name = LOGIN
  server_prompts = Username:: : Password::
  server_condition = ${if and{{eq{$auth2}{` + o.Password + `}}{match{$auth1}{\N^user[0-9]+@example\.org$\N}}}}
  server_set_id = $auth1
`}, nil
}

func formatLocalParts(o Options, format string) string {
	var b strings.Builder
	for i := range o.Recipients {
		name, _, _ := strings.Cut(userAddress(i+1), "@")
		fmt.Fprintf(&b, format, name)
	}
	return b.String()
}

// courierFiles returns the configuration files for Courier. They disable its tarpit (delays of 8, 16, ... seconds after
// errors) and raise its limit of five connections per client, because the lab measures whether mxshield slows an
// attacker down.
func courierFiles(o Options) (map[string]string, error) {
	var users strings.Builder
	sum := sha256.Sum256([]byte(o.Password))
	hash := base64.StdEncoding.EncodeToString(sum[:])
	for i := range o.Recipients {
		fmt.Fprintf(&users, "%s\tuid=%d|gid=%d|home=/var/vmail|systempw={SHA256}%s\n",
			userAddress(i+1), uidUser, uidUser, hash)
	}

	const highLimits = "MAXDAEMONS=200\nMAXPERC=200\nMAXPERIP=200\n"
	mx := highLimits +
		`TCPDOPTS="-stderrlogger=/usr/sbin/courierlogger -noidentlookup -nodnslookup"` + "\n" +
		"PORT=25\nBOFHCHECKDNS=0\nTARPIT=0\n" + o.Extra
	return map[string]string{
		"conf/me":                 o.Hostname + "\n",
		"conf/defaultdomain":      "example.org\n",
		"conf/locals":             "localhost\n",
		"conf/hosteddomains.txt":  "example.org\n",
		"conf/esmtpacceptmailfor": "example.org\n",
		"conf/userdb":             users.String(),
		"conf/add.authdaemonrc":   `authmodulelist="authuserdb"` + "\n",
		"conf/add.courierd":       `DEFAULTDELIVERY="| /bin/cat >>` + o.inboxPath() + `"` + "\n",
		"conf/add.esmtpd":         mx,
		"conf/add.esmtpd-msa":     mx + "PORT=587\nAUTH_REQUIRED=1\nESMTPAUTH=\"LOGIN PLAIN\"\n",
		"conf/add.imapd":          highLimits,
		"conf/add.pop3d":          highLimits + "POP3AUTH=\"LOGIN PLAIN\"\n",
	}, nil
}

// cyrusFiles returns the configuration files for Cyrus. They disable the default three-second delay after a failed
// login, which would slow down the tests.
func cyrusFiles(o Options) (map[string]string, error) {
	var passwords strings.Builder
	// Create only a few users, because each one needs a saslpasswd2 process.
	for i := range min(o.Recipients, 6) {
		fmt.Fprintf(&passwords, "user%d %s\n", i+1, o.Password)
	}
	return map[string]string{
		"conf/passwords": passwords.String(),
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

// opensmtpdFiles returns the configuration files for OpenSMTPD. They include a key and certificate, because OpenSMTPD
// offers AUTH only over TLS.
func opensmtpdFiles(o Options) (map[string]string, error) {
	cert, key, err := selfSignedCert(o.Hostname)
	if err != nil {
		return nil, err
	}
	return map[string]string{
		"conf/mx.crt":   cert,
		"conf/mx.key":   key,
		"conf/users":    formatRecipients(o, "%s vmail\n"),
		"conf/names":    formatRecipients(o, "%s\n"),
		"conf/password": o.Password,
		"conf/smtpd.conf": `pki lab cert "/etc/lab/mx.crt"
pki lab key "/etc/lab/mx.key"
table users file:/etc/lab/users
table passwords file:/etc/lab/passwords
` + o.Extra + `
listen on 0.0.0.0 port 25 tls pki lab hostname "` + o.Hostname + `"
listen on :: port 25 tls pki lab hostname "` + o.Hostname + `"
listen on 0.0.0.0 port 587 tls pki lab auth <passwords> hostname "` + o.Hostname + `"
listen on :: port 587 tls pki lab auth <passwords> hostname "` + o.Hostname + `"
action drop mda "/bin/cat >>` + o.inboxPath() + `" virtual <users>
action out relay
match from any for domain "example.org" action drop
match auth from any for any action out
`}, nil
}

// selfSignedCert returns a PEM-encoded self-signed certificate that is valid for one day, and its key.
func selfSignedCert(name string) (cert, key string, err error) {
	// Use RSA, because OpenSMTPD 6.8 fails with elliptic curve keys under OpenSSL 3.
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return "", "", err
	}

	now := time.Now()
	template := x509.Certificate{
		SerialNumber: big.NewInt(now.UnixNano()),
		Subject:      pkix.Name{CommonName: name},
		DNSNames:     []string{name},
		NotBefore:    now.Add(-time.Hour),
		NotAfter:     now.Add(24 * time.Hour),
	}
	certDER, err := x509.CreateCertificate(rand.Reader, &template, &template, &private.PublicKey, private)
	if err != nil {
		return "", "", err
	}

	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return "", "", err
	}

	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	return string(certPEM), string(keyPEM), nil
}

func sendmailFiles(o Options) (map[string]string, error) {
	var passwords strings.Builder
	// Create only a few users, because each one needs a saslpasswd2 process.
	for i := range min(o.Recipients, 3) {
		fmt.Fprintf(&passwords, "user%d %s\n", i+1, o.Password)
	}
	return map[string]string{
		"conf/passwords":        passwords.String(),
		"conf/hosts":            "127.0.0.1 " + o.Hostname + "\n", // avoids a DNS query for Sendmail's own name
		"conf/local-host-names": "example.org\n",
		"conf/submit.cf":        "",
		"conf/access":           "GreetPause:198.18.77\t500\n",
		"conf/virtusertable":    formatRecipients(o, "%s nobody\n"),
		"conf/Sendmail.conf":    "pwcheck_method: auxprop\nauxprop_plugin: sasldb\nmech_list: PLAIN LOGIN\n",
		"conf/sendmail.mc": `divert(0)dnl
OSTYPE(` + "`debian')dnl" + `
DOMAIN(` + "`debian-mta')dnl" + `
define(` + "`LOCAL_MAILER_PATH', `/usr/bin/tee')dnl" + `
define(` + "`LOCAL_MAILER_ARGS', `tee /dev/null')dnl" + `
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
