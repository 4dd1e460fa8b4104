//go:build linux

package lab

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
)

// courierRecipe tells StartDaemon how to run Courier in a private root file system. The generated files are mounted at
// /etc/lab. The script copies them into place, but appends each file named add.NAME to the stock configuration file
// NAME.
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
		[ ! -s mx.pem ] || install -o courier -m 600 mx.pem /etc/courier/esmtpd.pem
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

	var cert, key string
	if o.TLS {
		var err error
		if cert, key, err = selfSignedCert(o.Hostname); err != nil {
			return nil, err
		}
	}

	const highLimits = "MAXDAEMONS=200\nMAXPERC=200\nMAXPERIP=200\n"
	mx := highLimits +
		`TCPDOPTS="-stderrlogger=/usr/sbin/courierlogger -noidentlookup -nodnslookup"` + "\n" +
		"PORT=25\nBOFHCHECKDNS=0\nTARPIT=0\n" + o.Extra
	return map[string]string{
		"conf/mx.pem":             cert + key,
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
