// Run by test_sns.py with a node's address. The SDK for SQS verifies each body's MD5.
const assert = require("node:assert/strict");
const process = require("node:process");
const { URL } = require("node:url");
const { SNS, InvalidParameterException, NotFoundException, paginateListSubscriptions, paginateListTopics } = require("@aws-sdk/client-sns");
const { SQS } = require("@aws-sdk/client-sqs");

async function all(pages, name) {
  const items = [];
  for await (const page of pages) items.push(...page[name]);
  return items;
}

async function main(endpoint) {
  assert.equal(new URL(endpoint).hostname, "127.0.0.1");
  const [sns, sqs] = [SNS, SQS].map((Client) => new Client({ endpoint, maxAttempts: 1 }));
  const { TopicArn } = await sns.createTopic({ Name: "script", Tags: [{ Key: "a", Value: "1" }] });
  assert.ok((await all(paginateListTopics({ client: sns }, {}), "Topics")).some((it) => it.TopicArn === TopicArn));
  await sns.setTopicAttributes({ TopicArn, AttributeName: "DisplayName", AttributeValue: "<Shop>" });
  await sns.addPermission({ TopicArn, Label: "till", AWSAccountId: ["111122223333"], ActionName: ["Publish"] });
  const { Attributes } = await sns.getTopicAttributes({ TopicArn });
  assert.deepEqual([Attributes.DisplayName, JSON.parse(Attributes.Policy).Statement[1].Sid], ["<Shop>", "till"]);
  await sns.removePermission({ TopicArn, Label: "till" });
  await sns.tagResource({ ResourceArn: TopicArn, Tags: [{ Key: "b", Value: "2" }] });
  await sns.untagResource({ ResourceArn: TopicArn, TagKeys: ["a"] });
  assert.deepEqual((await sns.listTagsForResource({ ResourceArn: TopicArn })).Tags, [{ Key: "b", Value: "2" }]);

  const { QueueUrl } = await sqs.createQueue({ QueueName: "script" });
  const Endpoint = (await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["QueueArn"] })).Attributes.QueueArn;
  const FilterPolicy = JSON.stringify({ price: [{ numeric: [">", 5] }] });
  const { SubscriptionArn } = await sns.subscribe({ TopicArn, Protocol: "sqs", Endpoint, Attributes: { FilterPolicy } });
  const { Subscriptions } = await sns.listSubscriptionsByTopic({ TopicArn });
  const everywhere = await all(paginateListSubscriptions({ client: sns }, {}), "Subscriptions");
  assert.deepEqual(everywhere.filter((it) => it.SubscriptionArn === SubscriptionArn), Subscriptions);

  const priced = (StringValue) => ({
    price: { DataType: "Number", StringValue },
    photo: { DataType: "Binary", BinaryValue: Uint8Array.of(0, 255) },
  });
  const { MessageId } = await sns.publish({ TopicArn, Message: "boots 🥾\r\n", MessageAttributes: priced("9") });
  await sns.setSubscriptionAttributes({ SubscriptionArn, AttributeName: "RawMessageDelivery", AttributeValue: "true" });
  assert.equal((await sns.getSubscriptionAttributes({ SubscriptionArn })).Attributes.FilterPolicy, FilterPolicy);
  const PublishBatchRequestEntries = ["5", "6", ""].map((Message, at) => ({ Id: `${at}`, Message, MessageAttributes: priced(`${5 + at}`) }));
  const { Successful, Failed } = await sns.publishBatch({ TopicArn, PublishBatchRequestEntries });
  assert.deepEqual([Successful.length, Failed.map((it) => [it.Id, it.SenderFault])], [2, [["2", true]]]);
  const { Messages } = await sqs.receiveMessage({ QueueUrl, MaxNumberOfMessages: 10, MessageAttributeNames: ["All"] });
  const [envelope, raw] = [JSON.parse(Messages[0].Body), Messages[1]];
  assert.deepEqual([Messages.length, envelope.MessageId, envelope.Message], [2, MessageId, "boots 🥾\r\n"]);
  assert.deepEqual([raw.Body, raw.MessageAttributes], ["6", priced("6")]);

  await assert.rejects(sns.publish({ TopicArn, Message: "" }), InvalidParameterException);
  await sns.unsubscribe({ SubscriptionArn });
  assert.deepEqual((await sns.listSubscriptionsByTopic({ TopicArn })).Subscriptions, []);
  await sns.deleteTopic({ TopicArn });
  await assert.rejects(sns.getTopicAttributes({ TopicArn }), NotFoundException);
}

main(process.argv[2]);
