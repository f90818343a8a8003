// Devices that use Paho for Go. ../tests/support/fleet/devices.rs describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"net/url"
	"os"
	"time"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/paho"
	mqtt "github.com/eclipse/paho.mqtt.golang"
)

// A publisher publishes with QoS 1, and does not wait for the PUBACK.
type publisher func(topic string, payload []byte) error

func main() {
	server := &url.URL{Scheme: "tcp", Host: "127.0.0.1:" + os.Args[1]}
	connect := connectMqtt3
	if os.Args[2] == "5" {
		connect = connectMqtt5
	}
	interval, err := time.ParseDuration(os.Args[3] + "ms")
	if err != nil {
		log.Fatal(err)
	}
	group := os.Args[4]
	for _, clientID := range os.Args[5:] {
		go func(clientID string) {
			keepPublishing(connect(server, group+"/+", clientID), interval, group, clientID)
		}(clientID)
	}
	select {}
}

func keepPublishing(publish publisher, interval time.Duration, group, clientID string) {
	for number := 1; ; number++ {
		if err := publish(group+"/"+clientID, fmt.Appendf(nil, "%s %d", clientID, number)); err != nil {
			fmt.Printf("%s rejected %d %v\n", clientID, number, err)
		} else {
			fmt.Printf("%s accepted %d\n", clientID, number)
		}
		time.Sleep(interval)
	}
}

func connectMqtt3(server *url.URL, filter, clientID string) publisher {
	options := mqtt.NewClientOptions().AddBroker(server.String())
	options.SetClientID(clientID).SetCleanSession(false)
	options.SetDefaultPublishHandler(func(_ mqtt.Client, message mqtt.Message) {
		fmt.Printf("%s received %s\n", clientID, message.Payload())
	})
	options.SetOnConnectHandler(func(client mqtt.Client) { client.Subscribe(filter, 1, nil) })
	options.SetConnectionLostHandler(func(_ mqtt.Client, err error) {
		fmt.Printf("%s disconnected: %v\n", clientID, err)
	})
	client := mqtt.NewClient(options)
	// The library does not retry its first connection.
	for token := client.Connect(); token.Wait() && token.Error() != nil; token = client.Connect() {
		fmt.Printf("%s failed: %v\n", clientID, token.Error())
		time.Sleep(time.Second)
	}
	return func(topic string, payload []byte) error {
		return client.Publish(topic, 1, false, payload).Error()
	}
}

func connectMqtt5(server *url.URL, filter, clientID string) publisher {
	ctx := context.Background()
	failed := func(err error) { fmt.Printf("%s failed: %v\n", clientID, err) }
	report := func(message paho.PublishReceived) (bool, error) {
		fmt.Printf("%s received %s\n", clientID, message.Packet.Payload)
		return true, nil
	}
	subscribe := func(client *autopaho.ConnectionManager) {
		subscriptions := []paho.SubscribeOptions{{Topic: filter, QoS: 1}}
		if _, err := client.Subscribe(ctx, &paho.Subscribe{Subscriptions: subscriptions}); err != nil {
			failed(err)
		}
	}
	client, err := autopaho.NewConnection(ctx, autopaho.ClientConfig{
		ServerUrls:            []*url.URL{server},
		SessionExpiryInterval: 3600,
		OnConnectionUp:        func(client *autopaho.ConnectionManager, _ *paho.Connack) { go subscribe(client) },
		OnConnectError:        failed,
		ClientID:              clientID,
		OnPublishReceived:     []func(paho.PublishReceived) (bool, error){report},
		OnClientError:         failed,
	})
	if err != nil {
		log.Fatal(err)
	}
	return func(topic string, payload []byte) error {
		message := &paho.Publish{Topic: topic, QoS: 1, Payload: payload}
		return client.PublishViaQueue(ctx, &autopaho.QueuePublish{Publish: message})
	}
}
