// The official A2A client. The first argument is "call" or "follow", and the others are URLs.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"clients/bearer"

	"github.com/a2aproject/a2a-go/v2/a2a"
	"github.com/a2aproject/a2a-go/v2/a2aclient"
	"github.com/a2aproject/a2a-go/v2/a2aclient/agentcard"
)

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func request(skill, text string, task a2a.TaskID) *a2a.SendMessageRequest {
	message := a2a.NewMessage(a2a.MessageRoleUser, a2a.NewTextPart(text))
	message.TaskID = task
	message.Metadata = map[string]any{"skill": skill}
	return &a2a.SendMessageRequest{Message: message}
}

func textOf(parts []*a2a.Part) (text string) {
	for _, part := range parts {
		text += part.Text()
	}
	return text
}

func resultOf(task *a2a.Task) (text string) {
	for _, artifact := range task.Artifacts {
		text += textOf(artifact.Parts)
	}
	return text
}

// call does what the clients in the other languages do.
func call(client *a2aclient.Client) map[string]any {
	reply := must(client.SendMessage(ctx, request("shout", "tea", ""))).(*a2a.Message)

	key := rand.Text()
	var stream []string
	for event, err := range client.SendStreamingMessage(ctx, request("spell", key, "")) {
		update, ok := must(event, err).(*a2a.TaskArtifactUpdateEvent)
		if ok && textOf(update.Artifact.Parts) != "" {
			stream = append(stream, textOf(update.Artifact.Parts))
			must(client.SendMessage(ctx, request("acknowledge", key, "")))
		}
	}

	asking := must(client.SendMessage(ctx, request("plan", "tea", ""))).(*a2a.Task)
	ended := must(client.SendMessage(ctx, request("plan", "noon", asking.ID))).(*a2a.Task)
	return map[string]any{
		"call":     textOf(reply.Parts),
		"stream":   stream,
		"question": textOf(asking.Status.Message.Parts),
		"result":   resultOf(ended),
	}
}

// submit starts a task with its argument in a data part, and does not wait for it.
func submit(client *a2aclient.Client, skill, key string) *a2a.Task {
	message := a2a.NewMessage(a2a.MessageRoleUser, a2a.NewDataPart(map[string]any{"key": key}))
	message.Metadata = map[string]any{"skill": skill}
	config := &a2a.SendMessageConfig{ReturnImmediately: true}
	return must(client.SendMessage(ctx, &a2a.SendMessageRequest{Message: message, Config: config})).(*a2a.Task)
}

// follow reaches tasks by their ids. Behind a load balancer, it does so at another gateway.
func follow(client *a2aclient.Client) map[string]any {
	key := rand.Text()
	task := submit(client, "brew", key)
	artifacts := map[a2a.ArtifactID]string{}
	var state a2a.TaskState
	for event, err := range client.SubscribeToTask(ctx, &a2a.SubscribeToTaskRequest{ID: task.ID}) {
		switch event := must(event, err).(type) {
		case *a2a.Task:
			must(client.SendMessage(ctx, request("acknowledge", key, "")))
		case *a2a.TaskArtifactUpdateEvent:
			if !event.Append {
				artifacts[event.Artifact.ID] = ""
			}
			artifacts[event.Artifact.ID] += textOf(event.Artifact.Parts)
		case *a2a.TaskStatusUpdateEvent:
			state = event.Status.State
		}
	}
	stored := must(client.GetTask(ctx, &a2a.GetTaskRequest{ID: task.ID}))
	listed := must(client.ListTasks(ctx, &a2a.ListTasksRequest{ContextID: task.ContextID})).Tasks

	hanging := submit(client, "hang_in_step", key)
	must(client.SendMessage(ctx, request("began", key, "")))
	cancelled := must(client.CancelTask(ctx, &a2a.CancelTaskRequest{ID: hanging.ID}))
	must(client.SendMessage(ctx, request("ended", key, "")))

	_, unknown := client.GetTask(ctx, &a2a.GetTaskRequest{ID: a2a.NewTaskID()})
	_, tooLate := client.CancelTask(ctx, &a2a.CancelTaskRequest{ID: task.ID})
	var unknownInStream error
	for _, unknownInStream = range client.SubscribeToTask(ctx, &a2a.SubscribeToTaskRequest{ID: a2a.NewTaskID()}) {
	}
	return map[string]any{
		"artifacts": artifacts,
		"states":    []a2a.TaskState{state, cancelled.Status.State},
		"stored":    resultOf(stored),
		"is_listed": len(listed) == 1 && listed[0].ID == task.ID,
		"errors":    []string{kindOf(unknown), kindOf(tooLate), kindOf(unknownInStream)},
	}
}

func kindOf(err error) string {
	switch {
	case errors.Is(err, a2a.ErrTaskNotFound):
		return "not found"
	case errors.Is(err, a2a.ErrTaskNotCancelable):
		return "not cancelable"
	}
	return fmt.Sprint("unexpected: ", err)
}

func main() {
	visit := call
	if os.Args[1] == "follow" {
		visit = follow
	}
	bindings := []a2aclient.FactoryOption{
		a2aclient.WithJSONRPCTransport(bearer.Client),
		a2aclient.WithRESTTransport(bearer.Client),
	}
	for _, url := range os.Args[2:] {
		card := must(agentcard.NewResolver(bearer.Client).Resolve(ctx, url))
		for _, binding := range bindings {
			client := must(a2aclient.NewFromCard(ctx, card, a2aclient.WithDefaultsDisabled(), binding))
			fmt.Println(string(must(json.Marshal(visit(client)))))
		}
	}
}
