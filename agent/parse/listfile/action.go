package listfile

import (
	"regexp"
	"slices"
	"strings"
)

// This file interprets the text that accompanies an address in a list, which is called a label. A label is either an
// action or a remark:
//
//	192.0.2.7  REJECT spam   an action: the address is blocked
//	192.0.2.8  OK            an action: the address is an exception, and must not be blocked
//	192.0.2.9  spam run      a remark: the address is blocked, because it is listed
//	192.0.2.10 relay         Sendmail's action RELAY, or a remark about relay probes
//
// Taking an action for a remark would block a host that the list exempts. parseLabel therefore also says how certain
// its interpretation is, and column.go settles the doubtful labels by looking at the other lines.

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
	action       action
	inAccessMaps bool   // the word is an action in an MTA's access maps
	mayBeRemark  bool   // the word is also a likely remark, so it is an action only among other actions
	argMarker    string // text after the word is an argument only if it contains this string
}

// noArgument is the argMarker of actions that take no text. No line contains it.
const noArgument = "\n"

// actionWords holds the actions of Postfix's access(5) and postscreen_access_list, those of Sendmail's access_db, and
// their usual names in other tables. As in access(5), DEFER rejects and DISCARD does not.
var actionWords = func() map[string]actionWord {
	words := map[string]actionWord{}
	add := func(meaning actionWord, names string) {
		for name := range strings.FieldsSeq(names) {
			words[name] = meaning
		}
	}

	// Access maps.
	add(actionWord{action: reject, inAccessMaps: true}, "reject defer")
	add(actionWord{action: permit, inAccessMaps: true}, "ok permit")
	add(actionWord{action: permit, inAccessMaps: true, mayBeRemark: true, argMarker: noArgument}, "relay")
	add(actionWord{action: neutral, inAccessMaps: true}, "dunno discard warn")
	add(actionWord{action: neutral, inAccessMaps: true, argMarker: noArgument}, "skip")
	add(actionWord{action: neutral, inAccessMaps: true, mayBeRemark: true}, "hold info sleep")
	add(actionWord{action: neutral, inAccessMaps: true, mayBeRemark: true, argMarker: ":"}, "filter prepend")
	add(actionWord{action: neutral, inAccessMaps: true, mayBeRemark: true, argMarker: "@"}, "bcc redirect")

	// Other tables.
	add(actionWord{action: reject},
		"block blocked ban banned deny denied drop rejected blacklist blacklisted blocklist denylist")
	add(actionWord{action: permit},
		"allow allowed permitted whitelist whitelisted allowlist allowlisted trusted exempt")
	add(actionWord{action: permit, argMarker: noArgument}, "accept accepted pass trust white")
	add(actionWord{action: neutral, argMarker: noArgument},
		"ignore ignored bypass except exception exclude excluded greylist quarantine")
	add(actionWord{action: inactive}, "deleted removed delisted unban unbanned unblock unblocked")
	add(actionWord{action: inactive, argMarker: noArgument},
		"captcha challenge throttle simulated expired inactive disabled clear")
	add(actionWord{action: inactive, mayBeRemark: true, argMarker: noArgument}, "log monitor watch alert")
	add(actionWord{action: noAction, argMarker: noArgument}, "active enabled listed")
	return words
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
	action      action
	certainty   certainty
	isAccessMap bool // the text is in the syntax of an access map
}

// isDoubtful reports whether the text may be something other than an action, judging by its own line.
func (l label) isDoubtful() bool { return l.certainty < replyCode }

// parseLabel interprets a text that accompanies an address.
func parseLabel(text string) label {
	word, arg := cutWord(strings.Trim(text, ` "'()-=:`))
	arg = strings.TrimSpace(arg)
	name := strings.ToLower(word)

	// Some actions of access maps are recognized by their form.
	tag, _, tagged := strings.Cut(word, ":")
	isRestriction := slices.ContainsFunc(restrictionPrefixes, func(p string) bool { return strings.HasPrefix(name, p) })
	switch {
	case tagged && tag == "ERROR": // Sendmail
		return label{action: reject, certainty: certain, isAccessMap: true}
	case tagged && tag == "QUARANTINE", tagged && tag == "DISCARD", isRestriction:
		return label{action: neutral, certainty: certain, isAccessMap: true}
	case isErrorCode(word) && arg != "":
		return label{action: reject, certainty: replyCode, isAccessMap: true}
	}

	meaning, known := actionWords[name]
	if !known {
		return label{}
	}

	// Text after the word must fit the action. If it does not, only upper case keeps the word from being a remark.
	isUpperCaseAction := meaning.inAccessMaps && word == strings.ToUpper(word)
	hasArg := arg != ""
	result := label{action: meaning.action, certainty: possible, isAccessMap: meaning.inAccessMaps}
	if hasArg && !strings.Contains(arg, meaning.argMarker) {
		if isUpperCaseAction { // "RELAY probes"
			return result
		}
		return label{} // "relay probes"
	}

	expectsArg := meaning.argMarker != "" || (meaning.inAccessMaps && meaning.action == reject)
	switch {
	case isUpperCaseAction, // "HOLD"
		!hasArg && !meaning.mayBeRemark, // "allow", but not "hold"
		hasArg && expectsArg:            // "reject spam", "redirect abuse@example.org"
		result.certainty = certain
	case hasArg && (meaning.action == permit || name == "dunno"): // "ok since May"
		result.certainty = probable
	}
	return result
}

// isErrorCode reports whether word is an SMTP reply code from 400 to 599.
func isErrorCode(word string) bool {
	return len(word) == 3 && isNumber(word) && strings.ContainsAny(word[:1], "45")
}

// actionOfWord returns the action that word names, or noAction if it may be a remark.
func actionOfWord(word string) action {
	if meaning := actionWords[strings.ToLower(word)]; !meaning.mayBeRemark {
		return meaning.action
	}
	return noAction
}

func isNumber(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }

// These patterns match the names of ipsets, JSON fields and columns that say what their entries are for.
var (
	inactiveName = regexp.MustCompile(`(^|[^a-z])(deleted|removed|expired|disabled|simulated|unban|unblock)`)
	rejectName   = regexp.MustCompile(`blacklist|blocklist|` +
		`(^|[^a-z])(black|block|deny|denied|drop|reject|ban(s|ned|list)?($|[^a-z]))`)
	permitName = regexp.MustCompile(`whitelist|allowlist|(^|[^a-z])((not?|never|dont)[-_]?(block|ban)|` +
		`white|allow|trust|permit|ignore|exempt|except|exclu|safe|wl($|[^a-z]))`)
	negatedName = regexp.MustCompile(`(not?|dis|un|non)[-_]?(allow|trust|permit|white)`)
)

// actionOfName returns the action that a name such as "whitelist" or "perm_bans" implies.
func actionOfName(name string) action {
	name = strings.ToLower(name)
	switch {
	case inactiveName.MatchString(name):
		return inactive
	case negatedName.MatchString(name): // "not_allowed", "untrusted"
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
	var isTrue bool
	switch strings.ToLower(value) {
	case "true", "yes", "y", "1":
		isTrue = true
	case "false", "no", "n", "0":
		isTrue = false
	default:
		return noAction
	}

	name = strings.ToLower(name)
	word := strings.TrimLeft(strings.TrimPrefix(name, "is"), "_") // "is_blocked" means "blocked"
	meaning, known := actionWords[word]
	switch {
	case name == "queued_for_unban" && isTrue: // mailcow
		return inactive
	case !known || meaning.mayBeRemark:
		return noAction
	case isTrue:
		return meaning.action
	case meaning.action == reject || meaning.action == noAction: // "blocked: no", "enabled: no"
		return inactive
	case meaning.action == permit: // "allowed: no"
		return reject
	}
	return noAction
}

// These are the names of table columns and JSON fields that must hold an action, and of those that hold free text.
var (
	actionNames = []string{"action", "policy", "verdict", "decision", "disposition", "remediation"}
	remarkNames = []string{
		"reason", "comment", "remark", "note", "description", "message", "name", "scenario", "category", "cause", "tag",
	}
)

func isActionName(name string) bool { return slices.Contains(actionNames, strings.ToLower(name)) }

func isRemarkName(name string) bool {
	singular := strings.TrimSuffix(strings.ToLower(name), "s")
	return slices.Contains(remarkNames, singular)
}
