package control

import "strings"

// AgentName returns the User-Agent string of this program. CrowdSec requires it to contain exactly one slash.
func AgentName() string { return "mxshield/" + strings.ReplaceAll(Version(), "/", "-") }
