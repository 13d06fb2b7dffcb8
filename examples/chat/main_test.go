package main

import (
	"os"
	"testing"
)

// asProgram is the environment variable that makes the test binary run the example.
const asProgram = "CHAT_AS_PROGRAM"

func TestMain(m *testing.M) {
	hashRounds = 1
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	m.Run()
}
