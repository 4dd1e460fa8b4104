package mtaconf

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
)

// This file splits OpenSMTPD's config into statements and words, as its lexer does (see smtpd.conf(5), and parse.y in
// its source). It expands macros and included files, because OpenSMTPD has no command that prints its settings.
//
//	offices = "192.0.2.0/24"    # a macro
//	table relays { $offices,
//	               "2001:db8::/32" }

// openSMTPDConfigs lists the paths of OpenSMTPD's config file on different systems.
var openSMTPDConfigs = []string{
	"/etc/smtpd.conf", "/etc/smtpd/smtpd.conf", "/etc/opensmtpd/smtpd.conf", "/etc/mail/smtpd.conf",
}

// readOpenSMTPDConfig returns the words of each statement of a config file, without quotes. A character such as "{" or
// "<" is a word of its own. The parts of the config that cannot be read are recorded in site.
func readOpenSMTPDConfig(site *siteReader, path string) (statements [][]string) {
	r := openSMTPDReader{site: site, macros: map[string]string{}}
	if err := r.readFile(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		site.ignoreFile(path, err)
	}
	if r.budget.err != nil {
		site.ignore("%v", r.budget.err)
	}
	return r.statements
}

// An openSMTPDReader preprocesses a config file.
type openSMTPDReader struct {
	site       *siteReader
	budget     configBudget
	macros     map[string]string
	statements [][]string
}

// readFile reads a file and those that it includes. It returns an error if it cannot open the first.
func (r *openSMTPDReader) readFile(path string) error {
	text, err := r.budget.readFile(r.site.opts.underRoot(path))
	text = joinContinuedLines(text)

	for text != "" {
		var words []string
		var unclosed string
		words, text, unclosed = r.cutStatement(text)
		if unclosed != "" {
			r.budget.exhaust(fmt.Errorf("%s in %.200q that is never closed, and all later entries", unclosed, path))
		}
		if r.budget.isExhausted() {
			break
		}
		r.addStatement(words)
	}
	return err
}

func (r *openSMTPDReader) addStatement(words []string) {
	switch {
	case len(words) > 2 && words[1] == "=":
		r.macros[words[0]] = strings.Join(words[2:], " ")
	case len(words) == 2 && words[0] == "include":
		if err := r.readFile(words[1]); err != nil {
			r.site.ignoreFile(words[1], err)
		}
	case len(words) > 0:
		r.statements = append(r.statements, words)
	}
}

// cutStatement returns the words of the first statement in text. It ends with a line that is not inside braces. If the
// statement is incomplete, unclosed is "a list" or "a quoted text".
func (r *openSMTPDReader) cutStatement(text string) (words []string, rest, unclosed string) {
	isInList := false
	var expansion string // the unread part of a macro's value, which is read before text
	for text != "" || expansion != "" {
		var token string
		if expansion != "" {
			token, expansion = cutOpenSMTPDToken(expansion)
		} else {
			token, text = cutOpenSMTPDToken(text)
			if value, ok := r.macroValue(token); ok {
				expansion = value
				continue
			}
		}

		switch {
		case token == "\n" && !isInList:
			return words, text, ""
		case token == "{" && isInList: // lists do not nest
			return nil, "", "a list"
		case token == "{", token == "}":
			isInList = token == "{"
			words = append(words, token)
		case token == `"`, token == "'":
			return nil, "", "a quoted text"
		case token[0] == '"', token[0] == '\'':
			quote := token[:1]
			words = append(words, strings.ReplaceAll(token[1:len(token)-1], `\`+quote, quote))
		case !strings.ContainsAny(token[:1], " \t\r\n#,"):
			words = append(words, token)
		}
	}

	if isInList {
		return nil, "", "a list"
	}
	return words, "", ""
}

// macroValue returns the value of a token of the form $NAME. ok is false unless that is a defined macro.
func (r *openSMTPDReader) macroValue(token string) (value string, ok bool) {
	name, isMacro := strings.CutPrefix(token, "$")
	value, isDefined := r.macros[name]
	if !isMacro || !isDefined {
		return "", false
	}
	if !r.budget.spend(len(value)) {
		return "", true
	}
	return value, true
}

// openSMTPDDelimiters has the characters that end a word outside quotes.
const openSMTPDDelimiters = " \t\r\n#,{}<>()!="

// cutOpenSMTPDToken splits a non-empty text after its first token: a comment, a text with its quotes, the name of a
// macro, a word, or any other character. A quote that is never closed is a token of its own.
func cutOpenSMTPDToken(text string) (token, rest string) {
	size := 1
	switch first := text[0]; {
	case first == '#':
		comment, _, _ := strings.Cut(text, "\n")
		size = len(comment)
	case first == '"', first == '\'':
		for i := 1; i < len(text) && size == 1; i++ {
			if text[i] == first && text[i-1] != '\\' {
				size = i + 1
			}
		}
	case first == '$':
		name, _ := cutName(text[1:])
		size += len(name)
	case !strings.ContainsAny(text[:1], openSMTPDDelimiters):
		size = strings.IndexAny(text, openSMTPDDelimiters)
		if size < 0 {
			size = len(text)
		}
	}
	return text[:size], text[size:]
}
