package config

import (
	"reflect"
	"strings"
)

// foreignKeys lists names that users know from fail2ban and similar tools, with a hint that gives the equivalent here.
var foreignKeys = []struct{ names, hint string }{
	{"bantime ban_time", "use block.for, as in block: {for: 72h}"},
	{"bantime.maxtime bantime.increment maxtime",
		"use block.max, the longest block for repeat offenders, as in block: {max: 7d}"},
	{"maxretry max_retry maxfailures",
		"clients are blocked by score, not by count: use block.threshold or weights, as in block: {threshold: 100}"},
	{"findtime find_time",
		"scores decay instead of using a time window: use block.half_life, as in block: {half_life: 90m}"},
	{"ignoreip ignore_ip ignore whitelist allowlist mynetworks trusted_networks",
		"use allow, as in allow: [192.0.2.0/24, 198.51.100.7]"},
	{"blacklist blocklist denylist",
		"use feeds for a list of IP addresses, dns.lists for a DNSBL, or run `mxshieldctl block`"},
	{"dnsbl dnsbls rbl rbls postscreen_dnsbl_sites", "use dns.lists, as in dns: {lists: [zen.spamhaus.org]}"},
	{"logpath logfile log", "use logs, as in logs: [/var/log/mail.log]"},
	{"destemail", "use notify.mail, as in notify: {mail: [postmaster@example.org]}"},
	{"spamtrap spamtraps honeypot", "use traps, as in traps: [honeypot@example.org]"},
	{"trials trial", "use block.probation, as in block: {probation: off}"},
	{"port", "use ports, as in ports: {mx: [25], submission: [465, 587]}"},
	{"interface", "use interfaces, as in interfaces: [eth0]"},
	{"dryrun dry-run", "use dry_run, as in dry_run: true"},
}

// unknownKeyHint returns the hint for a key that the config does not have.
func unknownKeyHint(key string) string {
	for _, k := range foreignKeys {
		if containsFold(strings.Fields(k.names), key) {
			return k.hint
		}
	}
	if strings.Contains(key, ".") {
		return "a dot in the manual stands for nesting: write block.for as block: {for: 24h}"
	}
	if isNestedKey(key) {
		return keysHint
	}
	return allKeysHint
}

// isNestedKey reports whether a section of the config, such as block, has the key.
func isNestedKey(key string) bool {
	for field := range reflect.TypeFor[rawConfig]().Fields() {
		section := field.Type
		if section.Kind() == reflect.Pointer || section.Kind() == reflect.Slice {
			section = section.Elem()
		}
		if section.Kind() != reflect.Struct {
			continue
		}
		if _, found := fieldForKey(section, key); found {
			return true
		}
	}
	return false
}
