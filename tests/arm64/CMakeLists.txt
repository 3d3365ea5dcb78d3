# The part of e2e_tests that tests/arm64/check runs for each pair of CPUs.
set(sources blocks/blocks blocks/load_contract protocol/round_trip protocol/wire)
list(TRANSFORM sources REPLACE ".+" "${PROJECT_SOURCE_DIR}/tests/e2e/\\0_test.cc")
terrace_test_program(pair_tests OFF)
target_sources(pair_tests PRIVATE ${sources})
target_link_libraries(pair_tests PRIVATE terrace_e2e)
