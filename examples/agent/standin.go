package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"
)

// standIn stands in for a model's service. It sends one word of a canned answer per interval. Like
// a real model, it may give a different answer when it is asked again.
func standIn(interval time.Duration) http.HandlerFunc {
	openings := []string{"Good question.", "Let me think.", "Well now.", "I am glad that you asked."}
	return func(w http.ResponseWriter, r *http.Request) {
		var in completionRequest
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil || len(in.Messages) == 0 {
			http.Error(w, "the request must be a JSON object with at least one message", http.StatusBadRequest)
			return
		}
		answer := fmt.Sprintf("%s You wrote %.60q, but I only stand in for a language model, so I cannot help with that. "+
			"While I am writing, you can type /stop to cancel my answer. You can also kill this program and start it again. "+
			"Your question will not be lost, and a new answer will replace this one.",
			openings[rand.N(len(openings))], in.Messages[len(in.Messages)-1].Content)
		switch last := in.Messages[len(in.Messages)-1].Content; {
		case last == timeIsUp:
			answer = "Here is your reminder."
		case strings.Contains(strings.ToLower(last), "remind"):
			answer = "I will remind you, even if you kill this program and start it again. [wait 20s]"
		}
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		w.Header().Set("Content-Type", "text/event-stream")
		for word := range strings.SplitAfterSeq(answer, " ") {
			select {
			case <-ticker.C:
				sendToken(w, word)
			case <-r.Context().Done():
				return
			}
		}
		fmt.Fprint(w, "data: [DONE]\n\n")
	}
}

// sendToken sends one event. It ignores write errors, because a failed write also ends the
// request's context.
func sendToken(w http.ResponseWriter, token string) {
	data, _ := json.Marshal(completionChunk{Choices: []choice{{Message{"assistant", token}}}}) // strings can always be encoded
	fmt.Fprintf(w, "data: %s\n\n", data)
	_ = http.NewResponseController(w).Flush()
}
