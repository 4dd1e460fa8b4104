// Command mxshieldctl lists, explains and undoes the blocks of mxshield.
//
// This package keeps `go build ./ctl` working. Prefer ctl/mxshieldctl, which is the same program, because
// `go install` names a program after its directory.
package main

import "github.com/mxshield/mxshield/ctl/internal/commands"

func main() { commands.Main() }
