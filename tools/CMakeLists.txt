add_subdirectory(trace)
add_subdirectory(cli)
add_subdirectory(evaluation)
