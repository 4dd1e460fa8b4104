//go:build linux

package lab

// opensmtpdRecipe tells StartDaemon how to run OpenSMTPD in a private root file system. The generated files are mounted
// at /etc/lab. The script builds the table of passwords from them, because it needs smtpctl to compute the hash. If
// Options.Edit adds the file conf/preload.so, that library is preloaded into the server.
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
		[ ! -f /etc/lab/preload.so ] || export LD_PRELOAD=/etc/lab/preload.so
		exec /usr/sbin/smtpd -F -f /etc/lab/smtpd.conf`,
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
