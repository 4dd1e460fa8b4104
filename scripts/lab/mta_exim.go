//go:build linux

package lab

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// eximRecipe tells StartDaemon how to run Exim in a private root file system. The generated files replace /etc/exim4.
// Exim accepts mail for the users of example.org, and delivers it to Maildirs.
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

// eximDovecotRecipe is like eximRecipe, but Dovecot checks the logins and serves IMAP and POP3.
var eximDovecotRecipe = daemonRecipe{
	displayName: eximRecipe.displayName,
	packageName: "exim4-daemon-heavy",
	bindMounts:  append(slices.Clone(eximRecipe.bindMounts), "dovecot:etc/dovecot"),
	configFiles: eximDovecotFiles,
	logFile:     eximRecipe.logFile,
	startScript: "dovecot" + eximRecipe.startScript,
}

// eximAuthListener is the socket through which Exim asks Dovecot to check a login.
const eximAuthListener = `
  unix_listener auth-client {
    mode = 0600
    user = Debian-exim
  }
`

// eximDovecotAuthenticators is the last section of Exim's configuration if Dovecot checks the logins.
const eximDovecotAuthenticators = `begin authenticators
plain_server:
  driver = dovecot
  public_name = PLAIN
  server_socket = /run/dovecot/auth-client
  server_set_id = $auth1
login_server:
  driver = dovecot
  public_name = LOGIN
  server_socket = /run/dovecot/auth-client
  server_set_id = $auth1
`

// eximDovecotFiles returns the configuration files for Exim and Dovecot. o.Extra is for Exim.
func eximDovecotFiles(o Options) (map[string]string, error) {
	files, err := eximFiles(o)
	if err != nil {
		return nil, err
	}
	otherSections, _, _ := strings.Cut(files["conf/exim4.conf"], "begin authenticators\n")
	files["conf/exim4.conf"] = otherSections + eximDovecotAuthenticators

	dovecotOptions := Options{Syslog: o.Syslog, Mailboxes: true}
	files["dovecot/dovecot.conf"] = dovecotConf("2.3", eximAuthListener, dovecotOptions)
	files["dovecot/users"] = dovecotUsers(o)
	return files, nil
}

// eximFiles returns the configuration files for Exim. o.Extra has options for the main section, optionally followed by
// the line "begin acl" and ACLs. Its acl_check_rcpt, and its values for the options in defaults, replace the lab's.
func eximFiles(o Options) (map[string]string, error) {
	log := "log_file_path = /var/log/exim/%slog"
	if o.Syslog != "" {
		log = "log_file_path = syslog"
	}

	main, acl, _ := strings.Cut(o.Extra, "\nbegin acl\n")
	defaults := [][2]string{
		{"host_lookup", ""},
		// Otherwise, the eleventh message of a connection would wait for the next queue run.
		{"smtp_accept_queue_per_connection", "0"},
		// Exim gets a certificate even without TLS. Otherwise, it generates one before its first greeting, which can
		// exceed the start timeout on a busy machine.
		{"tls_certificate", "/etc/exim4/mx.pem"},
	}
	if !o.TLS {
		defaults = append(defaults, [2]string{"tls_advertise_hosts", ""})
	}
	for _, option := range defaults {
		name, value := option[0], option[1]
		if !regexp.MustCompile(`(?m)^\s*` + name + `\s*=`).MatchString(main) { // Exim rejects a second setting
			main = name + " = " + value + "\n" + main
		}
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

	cert, key, err := selfSignedCert(o.Hostname)
	if err != nil {
		return nil, err
	}

	var users strings.Builder // local parts, in lines such as "user1: user1"
	for i := range o.Recipients {
		fmt.Fprintf(&users, "user%[1]d: user%[1]d\n", i+1)
	}

	return map[string]string{
		"conf/mx.pem": cert + key,
		"conf/users":  users.String(),
		"conf/exim4.conf": `primary_hostname = ` + o.Hostname + `
domainlist local_domains = example.org
acl_smtp_rcpt = acl_check_rcpt
acl_smtp_connect = acl_lab_connect
daemon_smtp_ports = 25 : 587
rfc1413_hosts =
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
