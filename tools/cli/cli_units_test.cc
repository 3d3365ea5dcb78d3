// Goal: the parts of the CLI that need no node are correct. Generated content reveals every wrong
// byte. Text and JSON are correct. Method: single changed bytes; cases written by hand.
#include <gtest/gtest.h>

#include <algorithm>
#include <limits>

#include "base/limits.h"
#include "tools/cli/cluster/token_tables.h"
#include "tools/cli/objects/content.h"
#include "tools/cli/objects/purge_names.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {

TEST(PurgeNames, a_list_has_its_names_however_it_was_saved) {
  for (const char* text : {"zo\u00EB\na/b", " zo\u00EB\u00A0\r\ra/b\t\r", "zo\u00EB,,\n,\na/b;\n",
                           "'zo\u00EB'\n\"a/b\",", R"(["zo\u00eb", "a\/b"])",
                           "[\n \"zo\\u00eb\",\n \"\",\n \"a/b\"\n]", "\"zo\\u00eb\"\n\"a/b\""}) {
    const auto names = parse_name_list(text, "file");
    ASSERT_TRUE(names.ok() && names->size() == 2) << text;
    EXPECT_EQ(std::ranges::count(names->front().readings, "zo\u00EB"), 1) << text;
    EXPECT_EQ(std::ranges::count(names->back().readings, "a/b"), 1) << text;
  }
  EXPECT_EQ(std::ranges::count(parse_name_list(R"("a,""b ")", "")->at(0).readings, "a,\"b "), 1);
  EXPECT_EQ(std::ranges::count(parse_name_list(R"("")", "")->at(0).readings, ""), 0);
  for (const char* text : {"", " \n,\n", "a\tb", "a,b", "a;b", R"("a","b")"}) {
    EXPECT_FALSE(parse_name_list(text, "file").ok()) << text;
  }
}

TEST(Content, is_the_same_in_pieces_and_finds_every_wrong_byte) {
  const uint64_t seed = content_seed("block 7", 1);
  EXPECT_EQ(seed, content_seed("block 7", 1));
  EXPECT_NE(seed, content_seed("block 8", 1));
  EXPECT_NE(seed, content_seed("block 7", 2));
  std::vector<std::byte> whole(4099);
  fill_content(seed, 0, whole);
  std::vector<std::byte> piece(1003);
  fill_content(seed, 2048, piece);
  EXPECT_TRUE(std::equal(piece.begin(), piece.end(), whole.begin() + 2048));
  EXPECT_EQ(count_differences(seed, 0, whole), 0u);
  EXPECT_EQ(count_differences(seed, 2048, piece), 0u);
  for (size_t i = 0; i < whole.size(); ++i) {
    whole[i] ^= std::byte{1};
    EXPECT_EQ(count_differences(seed, 0, whole), 1u) << i;
    whole[i] ^= std::byte{1};
  }
  EXPECT_GT(count_differences(seed, 8, std::span(whole).first(4096)), 4000u);
  EXPECT_GT(count_differences(seed + 1, 0, whole), 4000u);
}

TEST(TokenTables, a_rotation_and_its_end_change_only_the_digest) {
  const std::string old(64, 'a'), fresh(64, 'b'), other(64, 'c');
  const auto node = [&](const std::string& digest) {
    return "dram_bytes = 1\n\n# ours\n[[ token ]] # x\nsha256='" + digest + "'\nadmin = true\n" +
           "\n[[token]]\nsha256 = '" + other + "'\n# sha256 = '" + old + "'\n";
  };
  const std::string both = with_second_token(node(std::string(64, 'A')), old, fresh);
  EXPECT_TRUE(has_token(both, old) && has_token(both, fresh));
  EXPECT_EQ(without_token(both, old), node(fresh));
  EXPECT_FALSE(has_token(node(fresh), old));
  const auto controller = [&](const std::string& digest) {
    return "token_sha256 = \"" + other + "," + digest + "\"\n";
  };
  EXPECT_EQ(without_token(with_second_token(controller(old), old, fresh), old), controller(fresh));
}

TEST(Output, reads_well) {
  EXPECT_EQ(human_bytes(0), "0 B");
  EXPECT_EQ(human_bytes(1536), "1.50 KiB");
  EXPECT_EQ(human_bytes(64 * kMiB), "64 MiB");
  EXPECT_EQ(human_duration(Nanos(1500)), "1.5 us");
  EXPECT_EQ(human_duration(milliseconds(1250)), "1.2 s");
  EXPECT_EQ(human_duration(seconds(7500)), "2 h 5 min");
  EXPECT_EQ(human_count(1234567), "1,234,567");
  EXPECT_EQ(human_count(999), "999");
  Table table({"name", "n"});
  table.add({"a", "100"});
  EXPECT_EQ(table.text(), "name    n\na     100\n");
}

TEST(Json, keeps_the_order_of_its_fields) {
  Json json = {{"ok", true}, {"bytes", 5}, {"names", std::vector<std::string>{"b", "a"}}};
  json["bytes"] = uint64_t{1} << 63;
  json.update({{"more", {{"speed", 1.5}, {"none", Json()}}}, {"ok", false}});
  EXPECT_EQ(json.text(),
            "{\"ok\":false,\"bytes\":9223372036854775808,\"names\":[\"b\",\"a\"],"
            "\"more\":{\"speed\":1.5,\"none\":null}}");
}

TEST(Json, indents_by_two_spaces) {
  Json list = Json::array();
  list.push_back({{"a", -1}});
  list.push_back("x");
  const Json whole = {{"list", list}, {"empty", Json::object()}};
  EXPECT_EQ(
      whole.indented_text(),
      "{\n  \"list\": [\n    {\n      \"a\": -1\n    },\n    \"x\"\n  ],\n  \"empty\": {}\n}");
}

TEST(Json, escapes_text_and_replaces_what_is_not_utf8) {
  EXPECT_EQ(Json("\x1b[31m\"\n").text(), "\"\\u001b[31m\\\"\\n\"");
  EXPECT_EQ(Json("a\xff").text(), "\"a\xef\xbf\xbd\"");
  EXPECT_EQ(Json(std::numeric_limits<double>::infinity()).text(), "null");
}
}  // namespace
}  // namespace terrace
