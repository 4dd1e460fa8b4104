package listfile

import (
	"regexp"
	"slices"
	"strings"
)

// An action is what a list says to do with an entry.
type action uint8

const (
	noAction action = iota // the entry is only listed
	reject
	permit
	neutral  // the entry neither rejects nor permits, and is an exception to other entries: DUNNO, WARN, FILTER
	inactive // the entry has no effect, not even on other entries: a captcha, or a simulated or deleted ban
)

// An actionWord describes a word that names an action.
type actionWord struct {
	action action
	mta    bool   // the word is an action in access maps
	common bool   // the word is also a likely remark, so it is an action only among other actions
	arg    string // if not empty, text after the word is an argument only if it contains this string
}

// noArgument is the arg of actions that take no text. No line contains it.
const noArgument = "\n"

// actionWords holds the actions of Postfix's access(5) and postscreen_access_list, those of Sendmail's access_db, and
// their usual names in other tables. As in access(5), DEFER rejects and DISCARD does not.
var actionWords = func() map[string]actionWord {
	m := map[string]actionWord{}
	for words, w := range map[string]actionWord{
		"reject defer":       {action: reject, mta: true},
		"ok permit":          {action: permit, mta: true},
		"relay":              {action: permit, mta: true, common: true, arg: noArgument},
		"dunno discard warn": {action: neutral, mta: true},
		"skip":               {action: neutral, mta: true, arg: noArgument},
		"hold info sleep":    {action: neutral, mta: true, common: true},
		"filter prepend":     {action: neutral, mta: true, common: true, arg: ":"},
		"bcc redirect":       {action: neutral, mta: true, common: true, arg: "@"},

		"block blocked ban banned deny denied drop rejected blacklist blacklisted blocklist denylist": {action: reject},
		"allow allowed permitted whitelist whitelisted allowlist allowlisted trusted exempt":          {action: permit},
		"accept accepted pass trust white":                                            {action: permit, arg: noArgument},
		"ignore ignored bypass except exception exclude excluded greylist quarantine": {action: neutral, arg: noArgument},
		"captcha challenge throttle simulated expired inactive disabled clear":        {action: inactive, arg: noArgument},
		"deleted removed delisted unban unbanned unblock unblocked":                   {action: inactive},
		"log monitor watch alert":                                                     {action: inactive, common: true, arg: noArgument},
		"active enabled listed":                                                       {action: noAction, arg: noArgument},
	} {
		for word := range strings.FieldsSeq(words) {
			m[word] = w
		}
	}
	return m
}()

// restrictionPrefixes start the names of Postfix's restrictions. Whether these reject depends on more than the address.
var restrictionPrefixes = []string{"permit_", "reject_", "check_", "defer_if_", "warn_if_"}

// certainty says how sure it is that a text is an action and not a remark.
type certainty uint8

const (
	remark    certainty = iota // "spam run", "relay probes"
	possible                   // "relay", "info stealer": the rest of the column decides
	probable                   // "ok since May": an action or an error, but never a remark
	replyCode                  // "550 go away", unless the column holds counts such as "550 attempts"
	certain                    // "OK", "allow", "REJECT spam"
)

// A label is the interpretation of a text that accompanies an address.
type label struct {
	action    action
	certainty certainty
	mta       bool // the text is in the syntax of an access map
}

// parseLabel interprets a text that accompanies an address.
func parseLabel(text string) label {
	word, arg := cutWord(strings.Trim(text, ` "'()-=:`))
	arg = strings.TrimSpace(arg)
	name := strings.ToLower(word)
	w, known := actionWords[name]
	tag, _, tagged := strings.Cut(word, ":")
	switch {
	case tagged && tag == "ERROR": // Sendmail
		return label{reject, certain, true}
	case tagged && (tag == "QUARANTINE" || tag == "DISCARD"),
		slices.ContainsFunc(restrictionPrefixes, func(p string) bool { return strings.HasPrefix(name, p) }):
		return label{neutral, certain, true}
	case len(word) == 3 && (word[0] == '4' || word[0] == '5') && isNumber(word) && arg != "":
		return label{reject, replyCode, true}
	case !known:
		return label{}
	}
	l := label{w.action, possible, w.mta}
	upper := w.mta && word == strings.ToUpper(word)
	switch {
	case arg != "" && !strings.Contains(arg, w.arg):
		if !upper {
			return label{}
		}
	case upper, arg == "" && !w.common, arg != "" && (w.arg != "" || w.mta && w.action == reject):
		l.certainty = certain
	case arg != "" && (w.action == permit || name == "dunno"):
		l.certainty = probable
	}
	return l
}

// actionOfWord returns the action that word names, or noAction if it may be a remark.
func actionOfWord(word string) action {
	if w := actionWords[strings.ToLower(word)]; !w.common {
		return w.action
	}
	return noAction
}

func isNumber(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }

// These patterns match the names of ipsets, JSON fields and columns that say what their entries are for.
var (
	inactiveName = regexp.MustCompile(`(^|[^a-z])(deleted|removed|expired|disabled|simulated|unban|unblock)`)
	rejectName   = regexp.MustCompile(`blacklist|blocklist|(^|[^a-z])(black|block|deny|denied|drop|reject|ban(s|ned|list)?($|[^a-z]))`)
	permitName   = regexp.MustCompile(`whitelist|allowlist|(^|[^a-z])((not?|never|dont)[-_]?(block|ban)|white|allow|trust|permit|ignore|exempt|except|exclu|safe|wl($|[^a-z]))`)
	negatedName  = regexp.MustCompile(`(not?|dis|un|non)[-_]?(allow|trust|permit|white)`)
)

// actionOfName returns the action that a name such as "whitelist" or "perm_bans" implies.
func actionOfName(name string) action {
	name = strings.ToLower(name)
	switch {
	case inactiveName.MatchString(name):
		return inactive
	case negatedName.MatchString(name):
		return reject
	case permitName.MatchString(name):
		return permit
	case rejectName.MatchString(name):
		return reject
	}
	return noAction
}

// actionOfFlag returns the action that a Boolean column or JSON field implies, such as "whitelisted: true" or
// "enabled: no". It returns noAction for other fields.
func actionOfFlag(name, value string) action {
	var set bool
	switch strings.ToLower(value) {
	case "true", "yes", "y", "1":
		set = true
	case "false", "no", "n", "0":
	default:
		return noAction
	}
	name = strings.ToLower(name)
	w, known := actionWords[strings.TrimLeft(strings.TrimPrefix(name, "is"), "_")]
	switch {
	case name == "queued_for_unban" && set: // mailcow
		return inactive
	case !known || w.common:
		return noAction
	case set:
		return w.action
	case w.action == reject || w.action == noAction:
		return inactive
	case w.action == permit:
		return reject
	}
	return noAction
}

// isActionName reports whether a column or JSON field with this name must hold an action.
func isActionName(name string) bool {
	return slices.Contains([]string{"action", "policy", "verdict", "decision", "disposition", "remediation"}, strings.ToLower(name))
}

// isRemarkName reports whether a column or JSON field with this name holds free text.
func isRemarkName(name string) bool {
	return slices.Contains([]string{"reason", "comment", "remark", "note", "description", "message", "name", "scenario", "category", "cause", "tag"}, strings.TrimSuffix(strings.ToLower(name), "s"))
}
