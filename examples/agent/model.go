package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/quern-io/quern/failure"
)

// Rejected means that the model's service will never accept the request, so a retry is pointless.
const Rejected = failure.Refusal("REJECTED")

// maxLineBytes limits the lines of the service's response.
const maxLineBytes = 64 << 10

// Model is a language model behind an HTTP service that streams chat completions as server-sent
// events. Key is the API key, and may be empty.
type Model struct{ URL, Name, Key string }

// Message is one question or answer. Role is "system", "user" or "assistant".
type Message struct {
	Role    string `json:"role"`
	Content string `json:"content"`
}

// completionRequest and completionChunk are the parts of the service's protocol that this program
// uses.
type (
	completionRequest struct {
		Model    string    `json:"model"`
		Messages []Message `json:"messages"`
		Stream   bool      `json:"stream"`
	}
	completionChunk struct {
		Choices []choice `json:"choices"`
		Error   any      `json:"error,omitempty"`
	}
	choice struct {
		Delta Message `json:"delta"`
	}
)

// Stream asks the model to continue a conversation, and passes each piece of the answer to write.
// It fails unless the service has sent the whole answer.
func (m Model) Stream(ctx context.Context, messages []Message, write func(text string) error) error {
	body, err := json.Marshal(completionRequest{m.Name, messages, true})
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, m.URL, bytes.NewReader(body))
	if err != nil {
		return Rejected.Refuse("%v", err)
	}
	request.Header.Set("Content-Type", "application/json")
	if m.Key != "" {
		request.Header.Set("Authorization", "Bearer "+m.Key)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	switch code := response.StatusCode; {
	case code == http.StatusOK:
		return readTokens(response.Body, write)
	case code >= 500 || code == http.StatusRequestTimeout || code == http.StatusTooManyRequests:
		return fmt.Errorf("the model's service responded with status %d", code)
	default:
		return Rejected.Refuse("the model's service responded with status %d", code)
	}
}

// readTokens reads the events of a response. Each call of write waits for a commit, so the tokens
// that arrive in the meantime are passed to the next call together.
func readTokens(body io.Reader, write func(text string) error) error {
	lines, text := bufio.NewReaderSize(body, maxLineBytes), ""
	for done := false; !done; {
		line, err := lines.ReadSlice('\n')
		if err != nil {
			return fmt.Errorf("the answer of the model's service is incomplete: %w", err)
		}
		data, isData := strings.CutPrefix(string(line), "data:")
		if done = isData && strings.TrimSpace(data) == "[DONE]"; isData && !done {
			token, err := decodeToken(data)
			if err != nil {
				return err
			}
			text += token
		}
		if text != "" && (done || lines.Buffered() == 0 || len(text) > 1024) {
			if err := write(text); err != nil {
				return err
			}
			text = ""
		}
	}
	return nil
}

func decodeToken(data string) (string, error) {
	var chunk completionChunk
	switch err := json.Unmarshal([]byte(data), &chunk); {
	case err != nil:
		return "", fmt.Errorf("cannot decode an event of the model's service: %w", err)
	case chunk.Error != nil:
		return "", errors.New("the model's service reported an error in the middle of its answer")
	case len(chunk.Choices) == 0:
		return "", nil
	default:
		return chunk.Choices[0].Delta.Content, nil
	}
}
