//go:build linux

package lab

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file generates the configuration of the lab's Postfix, and of the Dovecot that checks its logins. The paths in
// it are those inside the server's private root file system.

// mainCf returns Postfix's main.cf. The server delivers the mail for example.org to Maildirs, and discards all other
// mail. The parameters in o.Main take precedence.
func (p *Postfix) mainCf(info rootInfo, o Options) string {
	logFile := "/var/log/mail.log"
	if o.Syslog != "" {
		logFile = "" // Postfix then logs through syslog
	}

	params := map[string]string{
		"compatibility_level":   "3.6",
		"myhostname":            o.Hostname,
		"mydomain":              "example.org",
		"myorigin":              "example.org",
		"mydestination":         "",
		"mynetworks":            o.myNetworksValue(),
		"inet_interfaces":       "all",
		"inet_protocols":        "all",
		"maillog_file":          logFile,
		"maillog_file_prefixes": "/var",
		// `postfix logrotate` would compress the old log immediately, while the agent may still be reading it.
		// Disabling compression resembles logrotate's delaycompress.
		"maillog_file_compressor": "/bin/true",
		"default_process_limit":   fmt.Sprint(o.ProcessLimit),

		"virtual_mailbox_domains": "example.org",
		"virtual_mailbox_maps":    "texthash:/etc/postfix/recipients",
		"virtual_transport":       "virtual:",
		"virtual_mailbox_base":    "/var/vmail",
		"virtual_uid_maps":        fmt.Sprintf("static:%d", uidUser),
		"virtual_gid_maps":        fmt.Sprintf("static:%d", uidUser),
		"local_transport":         "discard:",
		"relay_transport":         "discard:",
		"default_transport":       "discard:",
		"alias_maps":              "",
		"alias_database":          "",
		"local_recipient_maps":    "",

		"smtpd_peername_lookup":       "no",
		"smtpd_hard_error_limit":      fmt.Sprint(o.HardErrorLimit),
		"smtpd_relay_restrictions":    "permit_mynetworks, reject_unauth_destination",
		"smtpd_sasl_type":             "dovecot",
		"smtpd_sasl_path":             "private/auth",
		"smtpd_sasl_security_options": "noanonymous",
		"smtpd_sasl_auth_enable":      yesNo(o.AuthOnMX),
		"smtpd_tls_security_level":    "none",
		"smtp_tls_security_level":     "none",
		"disable_vrfy_command":        "yes",
		"biff":                        "no",

		"postscreen_greet_wait":   "2s",
		"postscreen_greet_action": "enforce",
		"postscreen_access_list":  "permit_mynetworks",
		"postscreen_cache_map":    cacheMapType(info) + ":$data_directory/postscreen_cache",
	}
	if o.TLS {
		params["smtpd_tls_security_level"] = "may"
		params["smtpd_tls_chain_files"] = "/etc/postfix/mx.key, /etc/postfix/mx.crt"
	}
	maps.Copy(params, o.Main)

	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(params)) {
		fmt.Fprintf(&b, "%s = %s\n", name, params[name])
	}
	return b.String()
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// cacheMapType returns the table type for the postscreen cache. It prefers LMDB, because distributions are phasing out
// Berkeley DB.
func cacheMapType(info rootInfo) string {
	if slices.Contains(info.Maps, "lmdb") {
		return "lmdb"
	}
	return "btree"
}

// masterCf returns Postfix's master.cf, with port 25, the submission port and the standard internal services.
func masterCf(o Options) string {
	mx := "smtp       inet       n  -  n  -    -  smtpd\n"
	if o.Postscreen {
		mx = `smtp       inet       n  -  n  -    1  postscreen
smtpd      pass       -  -  n  -    -  smtpd
dnsblog    unix       -  -  n  -    0  dnsblog
tlsproxy   unix       -  -  n  -    0  tlsproxy
`
	}
	return `# service  type       private unpriv chroot wakeup maxproc command
` + mx + `submission inet       n  -  n  -    -  smtpd
  -o syslog_name=postfix/submission
  -o smtpd_sasl_auth_enable=yes
  -o smtpd_relay_restrictions=permit_sasl_authenticated,reject
  -o smtpd_recipient_restrictions=
cleanup    unix       n  -  n  -    0  cleanup
qmgr       unix       n  -  n  300  1  qmgr
pickup     unix       n  -  n  60   1  pickup
tlsmgr     unix       -  -  n  1000? 1 tlsmgr
rewrite    unix       -  -  n  -    -  trivial-rewrite
bounce     unix       -  -  n  -    0  bounce
defer      unix       -  -  n  -    0  bounce
trace      unix       -  -  n  -    0  bounce
verify     unix       -  -  n  -    1  verify
flush      unix       n  -  n  1000? 0 flush
proxymap   unix       -  -  n  -    -  proxymap
proxywrite unix       -  -  n  -    1  proxymap
showq      unix       n  -  n  -    -  showq
error      unix       -  -  n  -    -  error
retry      unix       -  -  n  -    -  error
discard    unix       -  -  n  -    -  discard
virtual    unix       -  n  n  -    -  virtual
smtp       unix       -  -  n  -    -  smtp
anvil      unix       -  -  n  -    1  anvil
scache     unix       -  -  n  -    1  scache
postlog    unix-dgram n  -  n  -    1  postlogd
`
}

// postfixAuthListener is the socket through which Postfix asks Dovecot to check a login.
const postfixAuthListener = `
  unix_listener /var/spool/postfix/private/auth {
    mode = 0660
    user = postfix
    group = postfix
  }
`

// dovecotConf returns a Dovecot configuration that serves only authentication, unless o.Mailboxes is set. It disables
// the usual two-second delay after a failed login and Dovecot's per-address penalty, because the lab measures whether
// mxshield slows an attacker down. Dovecot still sends failure replies only twice per second.
func dovecotConf(version, authListener string, o Options) string {
	// Dovecot 2.4 has changed the syntax of most of these settings.
	head := `auth_failure_delay = 0
disable_plaintext_auth = no
passdb {
  driver = passwd-file
  args = /etc/dovecot/users
}
`
	isBefore24 := strings.HasPrefix(version, "2.3") || strings.HasPrefix(version, "2.2")
	if !isBefore24 {
		head = `dovecot_config_version = 2.4.0
dovecot_storage_version = 2.4.0
auth_failure_delay = 0
auth_allow_cleartext = yes
passdb passwd-file {
  passwd_file_path = /etc/dovecot/users
}
`
	}

	if o.Syslog == "" {
		head += "log_path = /var/log/dovecot.log\n"
	}
	switch {
	case !o.Mailboxes:
		head += "protocols =\n"
	case isBefore24:
		head += `protocols = imap pop3
userdb {
  driver = static
  args = uid=vmail gid=vmail home=/var/vmail/%u
}
mail_location = maildir:~/Maildir
`
	default:
		head += `protocols = imap pop3
userdb static {
  fields {
    uid = vmail
    gid = vmail
    home = /var/vmail/%{user}
  }
}
mail_driver = maildir
mail_path = ~/Maildir
`
	}

	return head + o.Extra + `ssl = no
base_dir = /run/dovecot
auth_mechanisms = plain login
service anvil {
  unix_listener anvil-auth-penalty {
    mode = 0
  }
}
service auth {` + authListener + "}\n"
}
