// The official MCP client. The first argument is the version of the protocol, and the others are URLs.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"regexp"

	"clients/bearer"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

type object = map[string]any

var (
	ctx          = context.Background()
	instructions = regexp.MustCompile(`asks: (.*)\n.* call (\w+) with (.*)`)
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func run(session *mcp.ClientSession, tool string, arguments object) string {
	return send(session, &mcp.CallToolParams{Name: tool, Arguments: arguments})
}

func send(session *mcp.ClientSession, params *mcp.CallToolParams) string {
	result := must(session.CallTool(ctx, params))
	text := result.Content[0].(*mcp.TextContent).Text
	if result.IsError {
		panic(text)
	}
	return text
}

func spell(session *mcp.ClientSession, progress <-chan string) (stream []string) {
	key := object{"key": rand.Text()}
	params := &mcp.CallToolParams{Name: "spell", Arguments: key}
	params.SetProgressToken(rand.Text())
	done := make(chan string)
	go func() { done <- send(session, params) }()
	for {
		select {
		case letter := <-progress:
			stream = append(stream, letter)
			run(session, "acknowledge", key)
		case <-done:
			return stream
		}
	}
}

func startAndCancel(session *mcp.ClientSession, tool string) string {
	key := object{"key": rand.Text()}
	cancellable, cancel := context.WithCancel(ctx)
	go session.CallTool(cancellable, &mcp.CallToolParams{Name: tool, Arguments: key})
	run(session, "began", key)
	cancel()
	return run(session, "ended", key)
}

func visit(url, version string) object {
	var question string
	progress := make(chan string)
	client := mcp.NewClient(&mcp.Implementation{Name: "test", Version: "1"}, &mcp.ClientOptions{
		ElicitationHandler: func(_ context.Context, form *mcp.ElicitRequest) (*mcp.ElicitResult, error) {
			question = form.Params.Message
			return &mcp.ElicitResult{Action: "accept", Content: object{"answer": "noon"}}, nil
		},
		ProgressNotificationHandler: func(_ context.Context, event *mcp.ProgressNotificationClientRequest) {
			if event.Params.Message != "" { // a heartbeat has no text
				progress <- event.Params.Message
			}
		},
	})
	transport := &mcp.StreamableClientTransport{Endpoint: url, HTTPClient: bearer.Client}
	session := must(client.Connect(ctx, transport, &mcp.ClientSessionOptions{ProtocolVersion: version}))
	defer session.Close()
	must(session.ListTools(ctx, nil))

	result := run(session, "plan", object{"text": "tea"})
	hasForm := question != ""
	if !hasForm {
		// Do what a model would do.
		match := instructions.FindStringSubmatch(result)
		question = match[1]
		var arguments object
		if err := json.Unmarshal([]byte(match[3]), &arguments); err != nil {
			panic(err)
		}
		arguments["answer"] = "noon"
		result = run(session, match[2], arguments)
	}
	return object{
		"call":      run(session, "shout", object{"text": "tea"}),
		"stream":    spell(session, progress),
		"question":  question,
		"result":    result,
		"has_form":  hasForm,
		"cancelled": []string{startAndCancel(session, "hang"), startAndCancel(session, "hang_in_step")},
	}
}

func main() {
	for _, url := range os.Args[2:] {
		fmt.Println(string(must(json.Marshal(visit(url, os.Args[1])))))
	}
}
